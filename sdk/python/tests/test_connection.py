import asyncio
import unittest
from unittest import mock

import waybill
from waybill._wire._auth import Login
from waybill._wire._concurrency import Tasks
from waybill._wire._connection import Connection, Exchange
from waybill._wire._dialer import Dialer
from waybill._wire._nats import parse_urls
from waybill._wire._silence import Silence


class ConnectionTest(unittest.IsolatedAsyncioTestCase):
    async def test_request_is_sent_again_after_a_reconnect(self):
        has_closed = False

        async def serve(reader, writer):
            """Close the connection at the first request, and reply to the second."""
            nonlocal has_closed
            writer.write(b'INFO {"max_payload": 99, "headers": true}\r\n')
            async for line in reader:
                match line.split():
                    case [b"PING"]:
                        writer.write(b"PONG\r\n")
                    case [b"SUB", _, number]:
                        subscription = number
                    case [b"PUB", _, inbox, _] if has_closed:
                        writer.write(b'MSG %s %s 12\r\n{"ok": true}\r\n' % (inbox, subscription))
                    case [b"PUB", *_]:
                        has_closed = True
                        break
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            urls = parse_urls(f"nats://127.0.0.1:{server.sockets[0].getsockname()[1]}")
            connection = Connection(Dialer(urls, Login(waybill.Auth(), None, urls), "test"), self.fail)
            await connection.open()
            try:
                with self.assertLogs("waybill", "WARNING"):
                    reply = await connection.request("operation", None, "test", 60, repeats=False)
            finally:
                await connection.close()
        self.assertEqual(reply, {"ok": True})

    async def test_slow_request_is_copied_only_on_a_cluster(self):
        for is_clustered, want in (True, 2), (False, 1):
            connection = Connection(mock.Mock(user="local", configured=[]), self.fail)
            connection._attach(link := mock.Mock(is_clustered=is_clustered, announced=[], max_payload=99))

            async def take(exchange, timeout, link=link):
                """Time out once, unless the wait is long enough for a reply after 5 s."""
                return mock.Mock(data=b"{}", headers=None) if timeout > 5 or link.send.call_count > 1 else None

            with mock.patch.object(Exchange, "take", take):
                await connection.request("operation", None, "test", 60)
            self.assertEqual(link.send.call_count, want)

    async def test_limit_of_the_account_applies_from_the_start_of_each_link(self):
        limits, writers, got = [1000, 500], [], asyncio.Queue()

        async def serve(reader, writer):
            """Announce the account's limit after the first PONG, as NATS does."""
            writers.append(writer)
            writer.write(b'INFO {"max_payload": 8000}\r\n')
            info = b""
            async for line in reader:
                if line == b"PING\r\n":
                    writer.write(info + b"PONG\r\n")
                    info = info or b'INFO {"max_payload": %d}\r\n' % limits.pop(0)
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            urls = parse_urls(f"nats://127.0.0.1:{server.sockets[0].getsockname()[1]}")
            connection = Connection(Dialer(urls, Login(waybill.Auth(), None, urls), "test"), self.fail)
            connection.on_reconnect.append(lambda: got.put_nowait(connection.max_payload))
            await connection.open()
            try:
                with self.assertRaisesRegex(waybill.WaybillError, "PAYLOAD_TOO_LARGE.*limit of 1000"):
                    connection.send("subject", bytes(1500))
                with self.assertLogs("waybill", "WARNING"):
                    writers[0].close()
                    self.assertEqual(await asyncio.wait_for(got.get(), 60), 500)
            finally:
                await connection.close()

    async def test_silent_link_is_left_early_only_if_its_server_accepts_a_login(self):
        for is_accepted, want in (True, 4), (False, 15):
            seconds = []

            async def pass_second(_, seconds=seconds):
                seconds.append(await asyncio.sleep(0))

            link = mock.Mock(silence=Silence(), is_clustered=False, announced=[], **{"lost.wait": pass_second})
            link.silence.has_written = True
            dialer = mock.Mock(accepts=mock.AsyncMock(return_value=is_accepted))
            await Connection(dialer, self.fail)._watch(link, tasks := Tasks())
            await tasks.close()
            self.assertEqual(len(seconds), want)
