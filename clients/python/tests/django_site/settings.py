"""The Django project of test_django.py."""

import os

SECRET_KEY = "test"
USE_TZ = True
INSTALLED_APPS = ["django_site.shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": os.environ["PGPORT"],
        "USER": "postgres",
        "NAME": "postgres",
        "CONN_MAX_AGE": 600,
        "OPTIONS": {"application_name": os.environ.get("ROLE", "test")},
    }
}
TASKS = {
    "default": {
        "BACKEND": "raftq.django.backend.RaftqBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"retries": 1, "backoff": 0},
    },
    "brief": {"BACKEND": "raftq.django.backend.RaftqBackend", "OPTIONS": {"timeout": "200ms"}},
}
RAFTQ = {"defaults": {"timeout": "10m"}}
