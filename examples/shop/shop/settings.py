import os

SECRET_KEY = os.environ.get("SECRET_KEY", "only for this example")
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"

# PGHOST, PGPORT, PGUSER and PGPASSWORD select the server.
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": os.environ.get("PGDATABASE", "shop"),
        "CONN_MAX_AGE": 600,
    }
}

TASKS = {
    "default": {
        "BACKEND": "waybill.django.Backend",
        "OPTIONS": {
            # A task is enqueued if and only if its transaction commits.
            "outbox": "default",
            # Tenants take turns, so the backlog of one does not delay the others.
            "queue_options": {"default": {"type": "concurrent", "group_field": "tenant"}},
        },
    }
}

# The worker logs the start and the end of each task.
LOGGING = {"version": 1, "disable_existing_loggers": False, "loggers": {"django.tasks": {"level": "INFO"}}}

WAREHOUSE_URL = os.environ.get("WAREHOUSE_URL", "http://localhost:8000/warehouse")
