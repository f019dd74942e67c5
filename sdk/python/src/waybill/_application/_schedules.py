"""The cron schedules that an application declares. See docs/how-to/schedules.md."""

import base64
import json
from collections.abc import Callable, Mapping
from typing import Any, cast

from waybill._application._declared import Declared, Owner
from waybill._application._job import JobHandler
from waybill._application._stage import BoundStage, StageHandler, prepare_start
from waybill._client._run import RunOptions, _encode_options
from waybill._wire import _labels, _options
from waybill._wire._errors import Duration, WaybillError, invalid
from waybill._wire._message import EndHandler, Job, Message
from waybill._wire._options import CronOptions

type _Wire = dict[str, Any]


class ScheduleOptions(CronOptions, total=False):
    """The options of `App.schedule`. Only a stage can have those after `CronOptions`, which are as in `App.start`."""

    final: StageHandler[..., Any, Any] | BoundStage[Any] | None
    on_end: EndHandler | None
    labels: Mapping[str, str] | None
    deadline: Duration | None
    resumable: Duration | None
    retention: Duration | None


class Schedules:
    """Collects the schedules of a program. It encodes them only for a worker, when all annotations can be resolved."""

    def __init__(self, app: Owner) -> None:
        self._app = app
        self._encoders: dict[str, Callable[[], _Wire]] = {}

    def add(self, name: str, message: object, options: Mapping[str, object]) -> None:
        """Add a schedule of `App.schedule`. Raises INVALID_ARGS for an invalid option or a repeated name."""
        _options.check_known("a schedule", options, ScheduleOptions.__optional_keys__)
        of_run = {key: value for key, value in options.items() if key not in CronOptions.__optional_keys__}
        if not isinstance(message, BoundStage):
            if not isinstance(message, Message) or not isinstance(message.to, Job):
                remedy = "pass job.message(...) or stage.bind(...)"
                raise invalid(f"invalid message of type {type(message).__name__} for the schedule {name!r}: {remedy}")
            if option := min((key for key, value in of_run.items() if value is not None), default=""):
                raise invalid(f"the schedule {name!r} enqueues a job: omit {option}, or pass it to the job's using")
        self._add(name, options, lambda: self._encode_message(message, of_run))

    def add_own(self, handler: Declared[..., Any, Any]) -> None:
        """Add the schedule from the decorator of a job or stage, if it has one."""
        options = handler._cron_options
        if options["cron"] is None and options["time_zone"] is None and not options["skip_if_pending"]:
            return
        if isinstance(handler, JobHandler):
            self._add(handler.name, options, lambda: self._encode_message(handler.message(), {}))
        elif isinstance(handler, StageHandler):
            self._add(handler.name, options, lambda: self._encode_message(handler._bind_message((), {}), {}))

    def encode(self) -> list[_Wire]:
        """Return the `schedules` of a registration. Raises INVALID_ARGS, for example for a missing argument."""
        schedules = []
        for name, encode in self._encoders.items():
            try:
                schedules.append(encode())
            except WaybillError as error:
                remedy = "to pass arguments or options, use App.schedule"
                raise WaybillError(error.code, f"invalid schedule {name!r}: {error.message} ({remedy})") from error
        return schedules

    def _add(self, name: str, options: Mapping[str, object], encode_message: Callable[[], _Wire]) -> None:
        if _options.text("schedule name", name) in self._encoders:
            raise invalid(f"the schedule {name!r} is declared twice: give one of them another name with App.schedule")
        if options.get("cron") is None:
            raise invalid(f"the schedule {name!r} has no expression: pass one, as in cron='30 2 * * *'")
        ticks: _Wire = {"name": name, "cron": _options.text("cron", options["cron"])}
        if (zone := options.get("time_zone")) is not None:
            ticks["time_zone"] = _options.text("time_zone", zone)
        if (skips := options.get("skip_if_pending")) is not None:
            ticks["skip_if_pending"] = _options._boolean("skip_if_pending", skips)
        self._encoders[name] = lambda: ticks | encode_message()

    def _encode_message(self, message: Message | BoundStage[Any], of_run: Mapping[str, object]) -> _Wire:
        if isinstance(message, Message):
            headers = dict(message._headers)
            queue, function = message.to.name.removeprefix("/jobs/"), headers.pop("Waybill-Function")
            payload = base64.b64encode(message.data).decode()
            return {"queue": queue, "function": function, "payload": payload, "headers": headers}
        options = cast(RunOptions, {key: value for key, value in of_run.items() if key != "final"})
        start: _Wire = _encode_options(options)
        start |= prepare_start(self._app, [message], of_run.get("final"), options)._encode({})
        (first,) = start.pop("input")
        if labels := start.pop("labels", None):  # a run takes the labels of its input
            first["headers"] = {**first["headers"], _labels.HEADER: _labels.encode(labels)}
        return {**start, "start": first["route"], "payload": first["data"], "headers": first["headers"]}


def queues_of(schedules: list[_Wire]) -> set[str]:
    """Return the named queues to which encoded schedules send jobs."""
    ends = [each.get("on_end") or json.loads(each["headers"].get("Waybill-On-End", "{}")) for each in schedules]
    return {job["queue"] for job in (*schedules, *ends) if "queue" in job}
