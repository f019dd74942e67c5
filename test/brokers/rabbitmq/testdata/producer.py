"""Usage: producer.py URL QUEUE

Sends messages with unusual bodies and properties with pika, and prints the SHA-256 hash of each body.
"""

import datetime
import decimal
import gzip
import hashlib
import os
import sys

import pika

url, queue = sys.argv[1:]
headers = {
    "": "empty name", "a b:\n": "\x00", "long": "x" * 60_000, "bytes": b"\xff\x00", "none": None, "flag": True,
    "large": 1 << 62, "negative": -(1 << 40), "decimal": decimal.Decimal("1.25"), "time": datetime.datetime(2020, 1, 1),
    "table": {"list": [1, "two", {"three": None}]}, "x-delivery-attempt": 9, "x-death": "not a list",
}  # fmt: skip
messages = [
    (b"", {}),
    (os.urandom(1 << 20), {}),  # several frames
    (gzip.compress(b"compressed"), {"content_encoding": "gzip", "content_type": "application/x-python-serialize"}),
    (b"properties", {"message_id": "\n", "correlation_id": "\x00", "priority": 255, "timestamp": 1 << 62, "reply_to": "x"}),
    *((name.encode() + b" header", {"headers": {name: value}}) for name, value in headers.items()),
]
with pika.BlockingConnection(pika.URLParameters(url)) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    for body, properties in messages:
        channel.basic_publish("", queue, body, pika.BasicProperties(**properties), mandatory=True)
        print(hashlib.sha256(body).hexdigest())
