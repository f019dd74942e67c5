"""The queues and ids of an application, without a mesh."""

import unittest
from unittest import mock

import waybill


def nothing() -> None: ...


class QueuesTest(unittest.TestCase):
    def setUp(self):
        self.app = app = waybill.App("shop")
        self.mail = app.queue("mail", max_retries=5)
        self.own = app.job(name="own", timeout=1)(nothing)
        self.plain = app.job(name="plain")(nothing)
        self.shared = app.job(name="shared", queue=self.mail, concurrency=2)(nothing)
        self.stage = app.stage("own", group_rate_limit="5/1s", rate_limit="9/1s")(nothing)
        app.job(name="foreign", external=True)(nothing)
        app.stage("foreign", external=True)(nothing)

    def test_worker_declares_its_queues_and_all_own_stages(self):
        want = {
            "shop.own": {"timeout_ms": 1000},
            "shop.mail": {"max_retries": 5},
            "*/shop.own": {"group_rate_limit": "5/1s", "rate_limit": "9/1s"},
        }
        self.assertEqual(self.app._declaration([self.own, self.shared], 1)["queues"], want)
        self.assertEqual(self.app._declaration([self.plain], 1)["queues"].keys(), {"shop.plain", "*/shop.own"})

    def test_producer_declares_only_the_queue_of_its_job(self):
        self.assertEqual(self.plain.message().to._declaration, ("shop", "shop.plain", {}))
        self.assertEqual(self.shared.message().to._declaration, ("shop", "shop.mail", {"max_retries": 5}))
        self.assertEqual(self.shared.message().to._subject, "job.shop.shop.mail")
        self.assertIsNone(self.stage.message("E").to._declaration)

    def test_misuse_is_refused(self):
        app = self.app
        for text, call in (
            ("set timeout in App.queue", lambda: app.job(queue=self.mail, timeout=1)(nothing)),
            ("this application's `queue`", lambda: app.job(queue="mail")),
            ("this application's `queue`", lambda: waybill.App("blog").job(queue=self.mail)),
            ("declared twice", lambda: app.queue("mail")),
            ("declared twice", lambda: app.queue("own")),
            ("declared twice", lambda: app.queue("foreign")),
            ("declared twice", lambda: app.job(name="mail")(nothing)),
            ("not an option", lambda: app.queue("q", concurrency=1)),
            ("not an option", lambda: app.queue("q", max_failed=1)),
            ("not an option", lambda: waybill.App("shop", namespace="n")),
            ("INVALID_NAME.*reserved", lambda: waybill.App("default")),
        ):
            self.assertRaisesRegex(waybill.WaybillError, text, call)

    def test_generated_id_has_the_whole_name_or_none(self):
        for name, prefix in ("a" * 27, "a" * 27 + "-"), ("a" * 28, ""):
            self.assertEqual(waybill.App(name).start_tx(mock.Mock(), []).id[:-36], prefix)
