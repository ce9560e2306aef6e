from store.interface import PACKAGE

DEBUG = True
SECRET_KEY = "test"
INSTALLED_APPS = ["orbit_lite.django", "store"]
# A file, because Django never closes a connection to a database in memory.
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "store.sqlite3"}}
QUEUES = ["default", "slow mail"]
TASKS = {
    "default": {"BACKEND": "orbit_lite.django.Backend", "QUEUES": QUEUES, "OPTIONS": {"concurrency": {"slow mail": 1}}},
    "patient": {"BACKEND": "orbit_lite.django.Backend", "OPTIONS": {"retries": 2, "backoff": "1h", "keep": "1d"}},
    "immediate": {"BACKEND": f"{PACKAGE}.backends.immediate.ImmediateBackend", "QUEUES": QUEUES},
}
