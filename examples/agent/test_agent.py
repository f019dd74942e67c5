"""Unit tests of the handlers. They need no mesh."""

from pathlib import Path
from typing import Literal

import agent
import pytest
import warehouse
from agent import Chat
from model import Turn

from waybill import Results, RunEnd
from waybill.testing import call

ASKED = Chat(turns=2, history=[Turn(role="agent", text="Asking.", reserve="tea")])


@pytest.fixture(autouse=True)
def empty_warehouse(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("WAREHOUSE", str(tmp_path / "warehouse.db"))


def test_message_takes_one_turn() -> None:
    [(stage, arguments)] = call(agent.hear, "acme", Chat(), Results(["Hello"])).emitted
    assert stage == "think"
    thought = call(agent.think, **arguments)
    assert thought.state == {"phase": "listening", "turns": 2, "last": "acme has noted: Hello"}
    assert [(stage, wait) for stage, _, wait in thought.emitted] == [("hear", ("message", agent.IDLE_SECONDS))]


def test_idle_chat_closes() -> None:
    closed = call(agent.hear, "acme", Chat(), Results([]))
    assert (closed.emitted, closed.state["phase"]) == ([], "closed")


def test_tool_waits_for_approval() -> None:
    thought = call(agent.think, "acme", Chat().then(Turn(role="customer", text="reserve tea")))
    assert [(stage, wait) for stage, _, wait in thought.emitted] == [("act", ("approval-2", agent.REMINDER_SECONDS))]
    assert warehouse.reserved("acme") == []


def test_reminders_end_in_refusal() -> None:
    chat = ASKED
    for _ in range(agent.MAX_REMINDERS):
        reminder, (_, arguments, wait) = call(agent.act, "acme", chat, Results([])).emitted
        assert (reminder, wait[0]) == (("remind", {"item": "tea"}), "approval-2")
        chat = arguments["chat"]
    assert call(agent.act, "acme", chat, Results([])).state["last"] == "tea is not reserved."
    assert warehouse.reserved("acme") == []


@pytest.mark.parametrize(("outcome", "left"), [("succeeded", ["tea"]), ("cancelled", [])])
def test_only_cancellation_releases_reservations(outcome: Literal["succeeded", "cancelled"], left: list[str]) -> None:
    call(agent.act, "acme", ASKED, Results([True]))
    call(agent.compensate, RunEnd("test", outcome, 1), "acme")
    call(agent.act, "acme", ASKED, Results([True]))  # a repeated or late attempt
    assert warehouse.reserved("acme") == left
