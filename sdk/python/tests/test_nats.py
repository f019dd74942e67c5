"""The private parts of nats-py that `Link` extends. A new version of the library may change them."""

import asyncio
import inspect
import unittest

import nats.aio.client

from waybill._wire._nats import Link


class LinkTest(unittest.IsolatedAsyncioTestCase):
    def test_overridden_methods_have_the_parameters_of_the_library(self):
        for name in "_process_msg", "_process_info", "_process_err":
            own, inherited = (inspect.signature(getattr(cls, name)) for cls in (Link, nats.aio.client.Client))
            self.assertEqual(list(own.parameters), list(inherited.parameters), name)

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
