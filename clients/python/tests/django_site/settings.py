"""The Django project of test_django.py."""

# mypy: disable-error-code="import-untyped"

import os
from typing import Any

import django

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
BACKEND = "raftq.django.backend.RaftqBackend"
PACKAGE = "django.tasks" if django.VERSION >= (6,) else "django_tasks"
TASKS: dict[str, Any] = {
    "default": {
        "BACKEND": BACKEND,
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"retries": 1, "backoff": 0},
    },
    "brief": {"BACKEND": BACKEND, "OPTIONS": {"timeout": "200ms"}},
    # No task is declared with the following backends of raftq.
    "reports": {"BACKEND": BACKEND, "QUEUES": ["default", "monthly"]},
    "any": {"BACKEND": BACKEND, "QUEUES": []},
    "routed": {"BACKEND": BACKEND, "OPTIONS": {"queue": "routed"}},
    "tagged": {"BACKEND": BACKEND, "OPTIONS": {"tags": ["tagged"]}},
    "process": {"BACKEND": BACKEND, "OPTIONS": {"process": True}},
    "picky": {"BACKEND": BACKEND, "OPTIONS": {"retries": 3, "backoff": 0, "retry_on": KeyError}},
    "immediate": {"BACKEND": f"{PACKAGE}.backends.immediate.ImmediateBackend"},
}
RAFTQ = {"defaults": {"timeout": "10m"}}
