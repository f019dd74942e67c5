"""The private parts of nats-py that `ExtendedClient` uses. A new version of the library may change them."""

import asyncio
import ssl
import unittest
from unittest import mock

import nats.aio.client

import waybill
from waybill._wire._nats import Link


class LinkTest(unittest.IsolatedAsyncioTestCase):
    async def open_link(self, options, received):
        """Connect to a server without TLS, which appends its input to `received`."""

        async def serve(reader, writer):
            writer.write(b'INFO {"max_payload": 99}\r\n')
            async for line in reader:
                received.append(line)
                if line == b"PING\r\n":
                    writer.write(b"PONG\r\n")
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            link = Link(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", print)
            await link.open(options)
            await link.abort()

    async def test_changed_library_is_refused_at_connect(self):
        client = nats.aio.client.Client
        construct, connect = client.__init__, client.connect

        def construct_without_buffer(self):
            construct(self)
            del self._pending

        async def connect_with_own_parser(self, *args, **options):
            self._ps = client()._ps
            await connect(self, *args, **options)

        await self.open_link({}, [])  # its error names the part that the installed version has changed
        for name, replacement, part in [
            ("__init__", construct_without_buffer, "_pending"),
            ("_process_headers", lambda self, headers: None, "_process_headers"),
            ("connect", connect_with_own_parser, "_ps"),
        ]:
            with (
                self.subTest(part),
                mock.patch.object(client, name, replacement),
                self.assertRaisesRegex(waybill.WaybillError, f"UNSUPPORTED.*Client.{part}.*install"),
            ):
                await self.open_link({}, [])

    async def test_credentials_are_not_sent_to_a_server_without_tls(self):
        received = []
        with self.assertRaisesRegex(waybill.WaybillError, "FORBIDDEN: TLS"):
            await self.open_link({"tls": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "token": "secret"}, received)
        self.assertEqual(received, [])

    async def test_open_awaits_addresses_that_follow_the_login(self):
        async def serve(reader, writer):
            writer.write(b'INFO {"cluster": "c"}\r\n')
            await reader.readuntil(b"PING\r\n")
            writer.write(b"PONG\r\n")
            await reader.readline()
            writer.write(b'INFO {"cluster": "c", "connect_urls": ["other:1"]}\r\nPONG\r\n')
            await reader.read()
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            link = Link(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", print)
            await link.open({})
            announced = link.announced
            await link.abort()
        self.assertEqual(announced, ["other:1"])

    async def test_link_sends_and_receives(self):
        events = asyncio.Queue()

        async def serve(reader, writer):
            writer.write(b'INFO {"max_payload": 99, "headers": true, "connect_urls": ["other:1"]}\r\n')
            for _ in range(2):
                await reader.readuntil(b"PING\r\n")
                writer.write(b"PONG\r\n")
            events.put_nowait((await reader.readuntil(b"PING\r\n")).split())
            writer.write(b"PONG\r\n")
            writer.write(b"HMSG in 1 18 20\r\nNATS/1.0\r\nA: b\r\n\r\nhi\r\n")
            writer.write(b"-ERR 'Permissions Violation for Publish to \"out\"'\r\n")
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            link = Link(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", events.put_nowait)
            await link.open({})
            self.addAsyncCleanup(link.abort)
            self.assertEqual((link.is_usable, link.announced), (True, ["other:1"]))
            link.listen("in", "", lambda message: events.put_nowait((message.headers, message.data)))
            link.send("out", b"one", "", None)
            link.send("out", b"two", "", None)
            await asyncio.wait_for(link.ping(), 60)
            for expected in b"SUB in 1 PUB out 3 one PUB out 3 two PING".split(), ({"A": "b"}, b"hi"), "out":
                self.assertEqual(await asyncio.wait_for(events.get(), 60), expected)
