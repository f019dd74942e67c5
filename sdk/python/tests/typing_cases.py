"""Checked only by mypy, which reports an ignore comment whose error does not occur."""

from typing_extensions import assert_type

import waybill


def blocking_methods_keep_their_signatures(client: waybill.SyncClient) -> None:
    assert_type(client.publish(waybill.Topic("t"), b"", priority=1), waybill.Receipt)
    assert_type(client.scoped("E").subscribe("r", "s", print, max_retries=2), waybill.SyncWorker)
    client.publish(waybill.Topic("t"), b"", priority="high")  # type: ignore[arg-type]
    client.listen("t", print, max_retries=2)  # type: ignore[call-arg]


async def options_and_handlers_are_typed(client: waybill.Client) -> None:
    def returns_number(call: waybill.Call) -> int:
        return 1

    await client.work("E", "r", print, observer_id="a")  # type: ignore[call-arg]
    await client.handle("default", "f", returns_number)  # type: ignore[arg-type]
