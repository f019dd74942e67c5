"""The worker command and its handler processes. It builds on `_application`."""
