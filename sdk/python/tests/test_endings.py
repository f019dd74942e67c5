"""Starts in a transaction, on_end jobs and signals, without a mesh."""

import asyncio
import base64
import json
import pickle
import unittest
from types import SimpleNamespace
from unittest import mock

import waybill
from waybill import Results, RunEnd, WaybillError, testing
from waybill._client._follow_ups import FollowUps
from waybill._wire._errors import Incompatible
from waybill._wire._frames import VERSION, encode_follow_up

PICKLE = SimpleNamespace(encode=lambda value, _: pickle.dumps(value), decode=lambda data, _: pickle.loads(data))

app = waybill.App("a")


@app.stage()
def ask(text: str) -> None:
    with answer.after(1):
        answer.on("approval", timeout=1.5).emit(2)
    answer.on("other").emit(n=3)


@app.stage()
def answer(n: int, approval: Results[bool]) -> bool:
    return any(approval)


@app.job(queue=app.queue("ends"))
def finished(end: RunEnd) -> str:
    return f"{end.id}/{end.outcome}/{end.sequence}/{end.cause}"


def stage_message(route, data):
    return {"route": route, "data": base64.b64encode(data).decode(), "headers": {}}


class EndingsTest(unittest.TestCase):
    def test_signal_is_member_of_its_own_join(self):
        delivery = waybill.Delivery(b'{"text":""}')
        delivery._follow_ups = follow_ups = FollowUps("E", b"t", 1 << 20)
        ask._run(delivery)
        headers = [
            {"Waybill-After": "1"},
            {
                "Waybill-Signal": "approval",
                "X-Waybill-Signal-Mode": "take",
                "Waybill-Signal-Timeout-Ms": "1500",
                "Waybill-Join": "1",
                "Waybill-After": "2",
            },
            {"Waybill-Signal": "other", "X-Waybill-Signal-Mode": "take", "Waybill-After": "3"},
        ]
        want = b"".join(encode_follow_up("a.answer", h, b'{"n":%d}' % n) for n, h in enumerate(headers, 1))
        self.assertEqual(follow_ups.end().follow_ups, VERSION + want)

    def test_recording_has_awaited_signals(self):
        inner = ("answer", {"n": 2}, ("approval", 1.5))
        want = [("answer", {"n": 1}, [inner]), ("answer", {"n": 3}, ("other", None))]
        self.assertEqual(testing.call(ask, "").emitted, want)

    def test_end_job_receives_whole_payload_with_any_codec(self):
        payload = b'{"id":"E","outcome":"failed","sequence":2,"cause":"c","added_later":1}'
        self.assertEqual(finished._run(waybill.Delivery(payload)), b'"E/failed/2/c"')
        for job in finished, waybill.App("b", codec=PICKLE).job()(finished.__wrapped__):
            self.assertEqual(testing.call(job, end=RunEnd("E", "succeeded", 1)).result, "E/succeeded/1/")

    def test_end_job_receives_bound_arguments_with_any_codec(self):
        def ended(end: RunEnd, note: str) -> None:
            received.append((end.id, note))

        for options in {}, {"codec": PICKLE}:
            job, received = waybill.App("b", **options).job()(ended), []
            report = {"id": "E", "outcome": "failed", "sequence": 1, "args": json.loads(job.bind("e30=").data)}
            job._run(waybill.Delivery(json.dumps(report).encode()))
            self.assertEqual(received, [("E", "e30=")])

    def test_string_arguments_of_end_job_are_not_decoded_as_base64(self):
        def ended(end: RunEnd, note: str) -> None: ...

        job = waybill.App("b").job()(ended)
        for text in base64.b64encode(b'{"note":"n"}').decode(), "not base64":
            report = json.dumps({"id": "E", "outcome": "failed", "sequence": 1, "args": text}).encode()
            self.assertRaisesRegex(Incompatible, "Input should be an object", job._run, waybill.Delivery(report))

    def test_start_is_inserted_in_transaction(self):
        starter = ask.using(execution="E", final=answer.bind(1), on_end=finished.using(priority=2), resumable=60)
        job = {
            "queue": "a.ends",
            "namespace": "a",
            "function": "a.finished",
            "headers": {"Waybill-Priority": "2"},
        }
        want = {
            "input": [stage_message("a.ask", b'{"text":"t"}')],
            "final": stage_message("a.answer", b'{"n":1}'),
            "on_end": job,
            "resumable_ms": 60_000,
        }
        cursor, asyncpg = mock.Mock(), mock.AsyncMock()
        runs = starter.start_tx(cursor, "t"), asyncio.run(starter.start_tx_async(asyncpg, "t"))
        self.assertEqual([run.id for run in runs], ["E", "E"])
        for destination, payload in cursor.execute.call_args.args[1], asyncpg.execute.call_args.args[1:]:
            self.assertEqual((destination, json.loads(payload)), ("/start/E", want))
        for run in ask.start_tx(cursor, "t"), app.start_tx(cursor, []):
            self.assertIn(
                f"/start/{run.id}", [call.args[1][0] for call in cursor.execute.call_args_list if call.args[1]]
            )

    def test_misuse_is_refused(self):
        def extra(end: RunEnd, n: int): ...

        other, cursor, run = waybill.App("b", codec=PICKLE), mock.Mock(), app.execution("E")
        close, job = app.client.close_execution, waybill.Job("q", "default", "f")
        for text, call in (
            ("pass them to bind", lambda: ask.using(on_end=other.job()(extra))),
            ("annotated with waybill.RunEnd", lambda: app.start([], on_end=other.job(name="f")(lambda: None))),
            ("lacks the group_field", lambda: ask.using(on_end=other.job(group_field="t")(finished.__wrapped__))),
            ("App.job", lambda: app.close_execution("E", on_end=ask)),
            ("on_end with a delay", lambda: ask.using(on_end=finished.using(delay=1))),
            ("one waybill.RunEnd", lambda: finished.enqueue("E")),
            ("not valid JSON", lambda: close("E", on_end=waybill.Message(job, b"{"))),
            ("pass a waybill.Job", lambda: close("E", on_end=waybill.Queue("E", "r"))),
            ("a route of E", lambda: close("E", final=ask.message("F", ""))),
            ("App.close_execution", lambda: close("E", final=ask)),
            ("from 1 to one year", lambda: app.start([], resumable=0.5)),
            ("not an option", lambda: ask.using(max_failed=1)),
            ("not an option", lambda: other.job(max_failed=1)(extra)),
            ("invalid max_failed", lambda: other.stage(max_failed=-1)(extra)),
            ("signal name", lambda: answer.on("a b")),
            ("signal name", lambda: run.signal("")),
            ("invalid timeout", lambda: answer.on("a", timeout=0)),
            ("JSON codec", lambda: other.stage()(answer.__wrapped__).on("a")),
            ("with a delay", lambda: testing.call(other.stage("s")(lambda: answer.using(delay=1).on("a").emit(1)))),
            ("value None", lambda: run.signal("a", None)),
            ("JSON's own types", lambda: run.signal("a", {1})),
            ("PAYLOAD_TOO_LARGE", lambda: run.signal("a", "x" * 16_383)),
            ("PAYLOAD_TOO_LARGE", lambda: ask.start_tx(cursor, "x" * 600_000)),
            ("PAYLOAD_TOO_LARGE", lambda: app.start_tx(cursor, [], final=ask.bind("x" * 40_000))),
            ("asynchronous", lambda: ask.start_tx(mock.AsyncMock(), "")),
        ):
            self.assertRaisesRegex(WaybillError, text, call)
        cursor.execute.assert_not_called()
