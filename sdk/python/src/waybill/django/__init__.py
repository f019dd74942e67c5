"""A backend for `django.tasks`, which needs Django 6. See docs/how-to/django.md.

Set `"BACKEND": "waybill.django.Backend"` in `TASKS`, and run `waybill-worker waybill.django:app`.
"""

from waybill._application._app import App
from waybill.django._backend import Backend, get_app
from waybill.django._handler import close_connections

__all__ = ["Backend", "close_connections", "get_app"]


def __getattr__(name: str) -> App:
    if name == "app":
        return get_app()
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
