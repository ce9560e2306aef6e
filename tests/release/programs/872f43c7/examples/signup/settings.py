SECRET_KEY = "only for this example"  # noqa: S105
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "signup.views"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "orbit_lite.django"]
TASKS = {"default": {"BACKEND": "orbit_lite.django.OutboxBackend", "OPTIONS": {"retries": 5}}}
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "signup.db",
        "OPTIONS": {"transaction_mode": "IMMEDIATE"},
    }
}
EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"
