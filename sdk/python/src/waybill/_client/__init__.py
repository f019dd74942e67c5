"""The client: publishing, subscriptions and functions. It builds on `_wire`."""
