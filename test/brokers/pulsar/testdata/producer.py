"""Usage: producer.py URL TOPIC KIND COUNT SIZE [PUBLIC_KEY]

Sends COUNT messages of one kind with Pulsar's Python client, and prints the SHA-256 hash of each payload.
"""

import hashlib
import os
import sys

import pulsar
from pulsar.schema import StringSchema

url, topic, kind, count, size, *key = sys.argv[1:]
batches = {"batching_enabled": True, "batching_max_messages": 100, "batching_max_publish_delay_ms": 10_000}
options = {
    "plain": {},
    "empty": {},
    "headers": {},
    "batched": batches,
    "lz4": {"compression_type": pulsar.CompressionType.LZ4},
    "zlib": {"compression_type": pulsar.CompressionType.ZLib},
    "snappy": {"compression_type": pulsar.CompressionType.SNAPPY},
    "zstd": {"compression_type": pulsar.CompressionType.ZSTD, **batches},
    "schema": {"schema": StringSchema()},
    "chunked": {"chunking_enabled": True},
    "encrypted": {"encryption_key": "key", "crypto_key_reader": key and pulsar.CryptoKeyReader(key[0], key[0])},
}[kind]
properties = {"": "empty name", "a b:\n": "\x00", "Waybill-Attempt": "x", "x-delivery-attempt": "9"} if kind == "headers" else {}

client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
producer = client.create_producer(topic, block_if_queue_full=True, **options)
results = []
for _ in range(int(count)):
    data = os.urandom(int(size))
    content = data.hex() if kind == "schema" else data
    producer.send_async(content, lambda result, _: results.append(result), properties=properties)
    print(hashlib.sha256(content.encode() if kind == "schema" else content).hexdigest())
producer.flush()
client.close()
if results != [pulsar.Result.Ok] * int(count):
    sys.exit(f"failed to send: {results}")
