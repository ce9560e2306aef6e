"""The project with an outbox. A router keeps it in another database, and sends its reads where there is no table."""

import json
import os

from store import settings

DEBUG = True
SECRET_KEY = "test"
INSTALLED_APPS = settings.INSTALLED_APPS
DATABASES = settings.DATABASES | {"outbox": json.loads(os.environ["STORE_DATABASE"])}
DATABASE_ROUTERS = ["store.outbox_settings.Router"]
TASKS = {
    alias: settings.TASKS[alias] | {"BACKEND": "orbit_lite.django.OutboxBackend"} for alias in ("default", "patient")
}

if DATABASES["outbox"]["ENGINE"].endswith("mysql"):
    import pymysql

    pymysql.install_as_MySQLdb()


class Router:
    def db_for_write(self, model, **_):
        return "outbox" if model._meta.app_label == "orbit_lite" else None

    def allow_migrate(self, database, app_label, **_):
        return (database == "outbox") == (app_label == "orbit_lite")
