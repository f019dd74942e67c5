"""Set-up hooks and log fields, without a mesh."""

from __future__ import annotations

import asyncio
import logging
import unittest
from typing import TYPE_CHECKING
from unittest import mock

import waybill
from waybill import testing
from waybill._worker import _groups

if TYPE_CHECKING:
    from decimal import Decimal


def scale(factor: Decimal, number: int) -> int:
    return factor * number


class SetupTest(unittest.TestCase):
    def setUp(self):
        self.app, self.hook = waybill.App("shop"), mock.Mock(return_value=2)

    def test_hook_runs_once_and_not_in_producer(self):
        job, stage = self.app.job(setup=self.hook)(scale), self.app.stage(setup=self.hook)(scale)
        self.assertEqual((job.message(3).data, job(5, 3), self.hook.call_count), (b'{"number":3}', 15, 0))
        with testing.override_setup(self.hook, 10):
            self.assertEqual((testing.call(job, 3).result, self.hook.call_count), (30, 0))
        self.assertEqual((testing.call(job, 3).result, testing.call(stage, 4).result, self.hook.call_count), (6, 8, 1))

    def test_async_hook_shares_event_loop_of_each_call(self):
        async def connect():
            return asyncio.get_running_loop()

        @self.app.job(setup=connect)
        async def query(loop, /) -> bool:
            return loop is asyncio.get_running_loop()

        self.assertEqual([testing.call(query).result for _ in range(2)], [True, True])

    def test_invalid_declaration_is_refused(self):
        for options, function, text in (
            ({"setup": 2}, scale, "pass a function"),
            ({"setup": lambda: (yield)}, scale, "is a generator"),
            ({"setup": self.hook}, lambda: None, "add a first parameter"),
            ({"setup": self.hook}, lambda *, model: model, "add a first parameter"),
            ({"setup": self.hook, "external": True}, scale, "omit setup"),
        ):
            with self.subTest(text), self.assertRaisesRegex(waybill.WaybillError, text):
                self.app.job(name="f", **options)(function)

    def test_concurrency_bounds_processes_of_hook(self):
        declared = [(None, 1), (int, 1), (int, 2), (int, None), (str, None), (list, 9)]
        for name, (hook, concurrency) in zip("abcdef", declared, strict=True):
            self.app.stage(name, setup=hook, concurrency=concurrency)(lambda value: value)
        groups = _groups.partition(_groups.select(self.app), 4)
        sizes = {"".join(handler.name for handler in members): size for members, size in groups}
        self.assertEqual(sizes, {"a": 4, "bcd": 2, "e": 4, "f": 4})

    def test_log_fields_yield_to_extra_and_end_with_handler(self):
        log = logging.getLogger("shop")
        stage = self.app.stage("parse")(lambda: log.info("inside", extra={"execution": "own"}))
        with self.assertLogs(log) as logs:
            testing.call(stage)
            log.info("outside")
        self.assertEqual([(r.execution, r.stage) for r in logs.records], [("own", "shop.parse"), ("", "")])
