"""The options with which the dialer opens connections."""

import unittest
from unittest import mock

import waybill
from waybill._wire._auth import Login
from waybill._wire._dialer import Dialer
from waybill._wire._nats import Link, parse_urls


class DialerTest(unittest.IsolatedAsyncioTestCase):
    async def test_tls_stays_mandatory_once_server_has_demanded_it(self):
        is_mandatory, greetings = [], [{}, {"tls_required": True}, {}]

        async def open_link(link, options):
            is_mandatory.append("tls" in options)
            link._server_info = greetings.pop(0)

        urls = parse_urls("nats://alice:secret@127.0.0.1:1")
        dialer = Dialer(urls, Login(waybill.Auth(), None, urls), "test")
        with mock.patch.object(Link, "open", open_link):
            while greetings:
                await dialer.dial_any(dialer.configured, lambda _: None)
        self.assertEqual(is_mandatory, [False, False, True])
