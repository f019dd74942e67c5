"""The application layer: typed jobs and stages. It builds on `_client`."""
