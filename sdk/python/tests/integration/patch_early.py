"""A Gunicorn configuration that patches the master too, as gevent recommends with `--preload`."""

from gevent import monkey

monkey.patch_all()
