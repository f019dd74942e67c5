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

    async def open_link(self, then):
        """Return a link to a server that calls `then` after the login."""

        async def serve(reader, writer):
            writer.write(b"INFO {}\r\n")
            for _ in range(2):
                await reader.readuntil(b"PING\r\n")
                writer.write(b"PONG\r\n")
            await then(reader, writer)
            await reader.read()
            writer.close()

        server = await self.enterAsyncContext(await asyncio.start_server(serve, "127.0.0.1", 0))
        link = Link(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", print)
        await link.open({})
        self.addAsyncCleanup(link.abort)
        return link

    async def test_message_that_is_sent_at_once_overtakes_no_other(self):
        received = asyncio.Queue()

        async def record(reader, writer):
            received.put_nowait(await reader.readuntil(b"three"))

        link = await self.open_link(record)
        link.send("out", b"one", "", None, at_once=True)
        self.assertEqual(link.pending_data_size, 0)
        link.send("out", b"two", "in", {"A": " é\r\nB: c\n"})
        link.send("out", b"three", "", None, at_once=True)
        want = "PUB out  3\r\none\r\nHPUB out in 25 28\r\nNATS/1.0\r\nA: é  B: c\r\n\r\ntwo\r\nPUB out  5\r\nthree"
        self.assertEqual((await asyncio.wait_for(received.get(), 60)).decode(), want)

    async def test_protocol_error_ends_link(self):
        async def babble(reader, writer):
            await reader.readuntil(b"one")
            writer.write(b"NONSENSE\r\n")

        link = await self.open_link(babble)
        link.send("out", b"one", "", None)
        self.assertEqual((await link.lost.wait(60), link.is_usable), (True, False))
