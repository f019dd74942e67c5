"""A support agent. Each chat is a run. This file has all of the queue code."""

import logging

import model
import warehouse
from model import Turn
from pydantic import BaseModel

import waybill

IDLE_SECONDS = 7 * 86400
REMINDER_SECONDS = 3600
MAX_REMINDERS = 3
CONTEXT_TURNS = 20

app = waybill.App("support")


class Chat(BaseModel):
    turns: int = 0
    history: list[Turn] = []
    reminders: int = 0

    def then(self, turn: Turn) -> Chat:
        return Chat(turns=self.turns + 1, history=[*self.history, turn][-CONTEXT_TURNS:])


def start(tenant: str, ticket: str) -> waybill.Run[None]:
    labels = {"tenant": tenant, "ticket": ticket}
    return greet.using(labels=labels, on_end=compensate.bind(tenant)).start(tenant)


def show(phase: str, chat: Chat) -> None:
    """Set what the page shows. It is stored together with the handler's follow-ups, or not at all."""
    waybill.set_state(
        {"phase": phase, "turns": chat.turns, "last": chat.history[-1].text[:150] if chat.history else ""}
    )


def listen(tenant: str, chat: Chat) -> None:
    show("listening", chat)
    hear.on("message", timeout=IDLE_SECONDS).emit(tenant, chat)


def ask_for_approval(tenant: str, chat: Chat) -> None:
    show("asking", chat)
    act.on(f"approval-{chat.turns}", timeout=REMINDER_SECONDS).emit(tenant, chat)  # a late click approves no other call


@app.stage()
def greet(tenant: str) -> None:
    listen(tenant, Chat())


@app.stage()
def hear(tenant: str, chat: Chat, message: waybill.Results[str]) -> None:
    if not message:  # the customer has left
        return show("closed", chat)
    (text,) = message
    chat = chat.then(Turn(role="customer", text=text))
    show("thinking", chat)
    return think.emit(tenant, chat)


@app.stage(type="concurrent", group_field="tenant", group_concurrency=2)  # across all chats of a tenant
def think(tenant: str, chat: Chat) -> None:
    turn = model.reply(tenant, chat.history)
    (ask_for_approval if turn.reserve else listen)(tenant, chat.then(turn))


@app.stage()
def act(tenant: str, chat: Chat, approval: waybill.Results[bool]) -> None:
    run, item = waybill.current_delivery().execution, chat.history[-1].reserve
    if not approval and chat.reminders < MAX_REMINDERS:
        remind.emit(item)
        return ask_for_approval(tenant, chat.model_copy(update={"reminders": chat.reminders + 1}))
    if is_approved := any(approval):
        warehouse.reserve(tenant, run, chat.turns, item)
    chat = chat.then(Turn(role="tool", text=f"{item} is {'reserved' if is_approved else 'not reserved'}."))
    show("thinking", chat)
    return think.emit(tenant, chat)


@app.stage()
def remind(item: str) -> None:
    logging.getLogger(__name__).warning("the reservation of %r still needs an approval", item)  # with the run's labels


@app.job()
def compensate(end: waybill.RunEnd, tenant: str) -> None:
    if end.outcome == "cancelled":
        warehouse.release(tenant, end.id)
