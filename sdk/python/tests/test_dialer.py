"""The options with which the dialer opens connections, and the search for an address."""

import asyncio
import unittest
from unittest import mock

import waybill
from waybill._wire._auth import Login
from waybill._wire._dialer import Dialer
from waybill._wire._nats import Link, parse_urls
from waybill._wire._search import backoff, search


class DialerTest(unittest.IsolatedAsyncioTestCase):
    async def test_tls_stays_mandatory_once_server_has_demanded_it(self):
        is_mandatory, greetings = [], [{}, {"tls_required": True}, {}]

        async def open_link(link, options, is_probe):
            is_mandatory.append("tls" in options)
            link.greeting = greetings.pop(0)

        urls = parse_urls("nats://alice:secret@127.0.0.1:1")
        dialer = Dialer(urls, Login(waybill.Auth(), None, urls), "test")
        with mock.patch.object(Link, "open", open_link):
            while greetings:
                await dialer.dial_any(dialer.configured, lambda _: None)
        self.assertEqual(is_mandatory, [False, False, True])


class SearchTest(unittest.IsolatedAsyncioTestCase):
    async def test_silent_address_delays_no_retry(self):
        is_waiting = asyncio.Event()

        async def responds(address):
            if address == "silent":
                is_waiting.set()
                await asyncio.Future()
            return is_waiting.is_set()

        self.assertEqual(await search(["balancer", "silent"], 0, responds), "balancer")

    def test_backoff_doubles_with_jitter(self):
        for attempt, limit in {0: 0.125, 1: 0.25, 4: 2, 5000: 2}.items():
            delays = [backoff(attempt) / limit for _ in range(100)]
            self.assertTrue(0.5 <= min(delays) < 0.75 < max(delays) <= 1, (attempt, delays))
