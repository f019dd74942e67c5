"""Stands in for a language model. It asks for a tool when a message starts with `reserve`."""

from typing import Literal

from pydantic import BaseModel


class Turn(BaseModel):
    role: Literal["customer", "agent", "tool"]
    text: str
    reserve: str = ""
    """The item for which the agent wants to call its tool."""


def reply(tenant: str, history: list[Turn]) -> Turn:
    last = history[-1]
    if last.role == "tool":
        return Turn(role="agent", text=last.text)
    command, _, item = last.text.partition(" ")
    if command == "reserve" and item:
        return Turn(role="agent", text=f"I will reserve {item} once a colleague agrees.", reserve=item)
    return Turn(role="agent", text=f"{tenant} has noted: {last.text}")
