"""Joins, their results and once keys, without a mesh."""

import asyncio
import base64
import contextlib
import hashlib
import unittest
import uuid
from unittest import mock

import waybill
from waybill import Code, Results, WaybillError, testing
from waybill._application._results import Reader
from waybill._client._follow_ups import FollowUps
from waybill._wire._errors import Incompatible
from waybill._wire._frames import VERSION, encode_follow_up

app = waybill.App("a")


@app.stage()
def item(n: int) -> int:
    return n


@app.stage()
def total(values: Results[int], n: int = 0) -> int:
    with contextlib.suppress(Exception):
        n += sum(values)
    return n


def stage(function, **options):
    return waybill.App("a").stage("s", **options)(function)


def follow_up(route, n, **numbers):
    headers = {f"Waybill-{name.title()}": str(number) for name, number in numbers.items()}
    return encode_follow_up(f"a.{route}", headers, b'{"n":%d}' % n)


class AfterTest(unittest.TestCase):
    def assert_frame(self, function, *want):
        delivery = waybill.Delivery(b"")
        delivery._follow_ups = follow_ups = FollowUps("E", b"t", 1 << 20)
        asyncio.run(stage(function)._run_async(delivery))
        self.assertEqual(follow_ups.end().follow_ups, VERSION + b"".join(want))

    def test_exception_drops_join_and_leaves_no_gap_in_numbers(self):
        async def handler():
            with total.after(1):
                with contextlib.suppress(KeyError), total.after(2):
                    with total.after(3):
                        item.emit(4)
                    raise KeyError
                with total.after(5):
                    item.emit(6)
            item.emit(7)

        held = follow_up("total", 1, after=1), follow_up("total", 5, join=1, after=2)
        self.assert_frame(handler, *held, follow_up("item", 6, join=2), follow_up("item", 7))
        inner = ("total", {"n": 5}, [("item", {"n": 6})])
        self.assertEqual(testing.call(app.stage()(handler)).emitted, [("total", {"n": 1}, [inner]), ("item", {"n": 7})])

    def test_concurrent_tasks_have_their_own_joins(self):
        async def branch(n):
            with total.after(n):
                await asyncio.sleep(0)
                item.emit(n)

        async def handler():
            await asyncio.gather(branch(1), branch(2))

        held = [follow_up("total", n, after=n) for n in (1, 2)]
        self.assert_frame(handler, *held, *(follow_up("item", n, join=n) for n in (1, 2)))

    def test_unusable_result_is_omitted_only_if_its_join_takes_no_results(self):
        own = waybill.App("own")
        save = own.stage("save")(lambda size: "x" * size if size else object())
        own.stage("blind")(lambda: None), own.stage("foreign", external=True)(lambda: None)
        own.stage("total")(total.__wrapped__)
        for size in 0, 1, 300_000:
            for route in "own.blind", "own.total", "own.foreign", "other.blind", "":
                delivery = waybill.Delivery(b'{"size":%d}' % size)
                delivery._join_route = route
                self.assertEqual(save._run(delivery) == b"", route == "own.blind" and size != 1, (size, route))

    def test_after_without_block_is_rejected(self):
        self.assertRaisesRegex(waybill.Reject, "with statement", testing.call, stage(lambda: total.after() and None))

    def test_misuse_is_refused(self):
        def optional(values: Results[int] | None): ...

        for text, call in (
            ("takes Results", total.start),
            ("takes Results", lambda: total.enqueue("E")),
            ("takes Results", lambda: total.message("E")),
            ("takes Results", lambda: app.start([total.bind()])),
            ("takes Results", lambda: testing.call(stage(lambda: total.emit(n=1)))),
            ("only a stage", waybill.App("a").job()(total.__wrapped__).message),
            ("exactly Results", stage(optional).bind),
            ("delay", lambda: app.start([], final=total.using(delay=1))),
            ("argument: 'n'", lambda: app.start([], final=item)),
            ("deadline", lambda: app.start([], deadline=0)),
            ("from 1 to one year", lambda: app.start([], retention=366 * 86_400)),
            ("max_failures", lambda: item.using(max_failures=1)),
            ("skip_all", app.execution("E").skip),
            ("name a parameter", lambda: stage(lambda url: None, once_field="uri")),
            ("string or an integer", lambda: stage(lambda url: None, once_field="url").bind(True)),
        ):
            self.assertRaisesRegex(WaybillError, f"INVALID_ARGS.*{text}", call)

    def test_once_key_is_json_form_or_its_hash(self):
        def key(annotation, *args):
            def visit(value: annotation = "/"): ...

            return stage(visit, once_field="value", external=True).message("E", *args)._headers["Waybill-Once-Key"]

        id = uuid.uuid4()
        self.assertEqual([key(str), key(int, -7), key(uuid.UUID, id)], ["/", "-7", str(id)])
        for text in "", "a b", "é", "x" * 257, "sha256:a":
            self.assertEqual(key(str, text), "sha256:" + hashlib.sha256(text.encode()).hexdigest())


def page(cursor="", **results):
    items = [{"route": f"a.{name}", "data": base64.b64encode(data)} for name, data in results.items()]
    return {"results": items, "next": cursor}


@mock.patch("waybill._application._results._PAUSE", 0)
class ResultsTest(unittest.TestCase):
    def read(self, handler, count, *replies):
        delivery = waybill.Delivery(b"", headers={"Waybill-Results": "j", "Waybill-Result-Count": str(count)})
        with mock.patch.object(Reader, "_try_fetch", side_effect=replies) as self.fetch:
            return handler._run(delivery)

    def test_outage_repeats_only_its_page(self):
        outage = WaybillError(Code.UNAVAILABLE, "")
        self.assertEqual(self.read(total, 2, page("c", item=b"1"), outage, page(item=b"2")), b"3")
        self.assertEqual([call.args[1].get("cursor") for call in self.fetch.call_args_list], [None, "c", "c"])

    def test_empty_join_sends_no_request(self):
        self.assertEqual((self.read(total, 0), self.fetch.call_count), (b"0", 0))

    def test_results_in_delivery_need_no_request(self):
        whole = '{"results": [{"route": "a.item", "data": "NQ=="}]}'
        headers = {"Waybill-Results": "j", "Waybill-Result-Count": "1", "Waybill-Results-Page": whole}
        with mock.patch.object(Reader, "_try_fetch", side_effect=AssertionError):
            self.assertEqual(total._run(waybill.Delivery(b"", headers=headers)), b"5")

    def test_incomplete_results_fail_handler_that_catches_error(self):
        self.assertRaisesRegex(WaybillError, "returned 1 results", self.read, total, 2, page(item=b"1"))
        self.assertRaisesRegex(WaybillError, "returned 2 results", self.read, total, 1, page(item=b"1", other=b"1"))
        self.assertRaisesRegex(Incompatible, "stage item", self.read, total, 1, page(item=b'"1"'))
        self.assertRaisesRegex(waybill.Reject, "send it with after", total._run, waybill.Delivery(b""))

    def test_stage_is_selected_before_decoding(self):
        @stage
        def select(values: Results[str]):
            return [*values.of(item), len(values), values.skipped]

        self.assertEqual(self.read(select, 2, page(item=b"7", other=b"?")), b"[7,2,0]")
        self.assertEqual(testing.call(select, Results({"item": [7], "other": [8]}, skipped=1)).result, [7, 2, 1])

    def test_stage_of_another_application_can_be_selected(self):
        @waybill.App("b").stage()
        def select(values: Results[int]):
            return [*values.of(item)]

        self.assertEqual(self.read(select, 1, page(item=b"7")), b"[7]")

    def test_only_none_is_no_result(self):
        for value, want in (0, b"0"), ("", b'""'), ([], b"[]"), (False, b"false"):
            self.assertEqual(stage(lambda: None)._encode_result(value), want)
        identity = mock.Mock(encode=lambda value, _: value, decode=lambda data, _: data)
        raw = waybill.App("a", codec=identity).stage("s")(lambda: None)
        self.assertEqual([raw._encode_result(None), raw._encode_result(b"0")], [b"", b"0"])
        for value in b"", b"null":
            self.assertIn("means no result", raw._encode_result(value).reason)
