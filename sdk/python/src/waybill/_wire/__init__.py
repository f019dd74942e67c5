"""The lowest layer: the values of the protocol, their encoding and the NATS connection."""
