"""Name validation. The rules are those of the Go package pkg/scope."""

import re

from waybill._wire._errors import Code, WaybillError, invalid

QUEUE_PREFIX = "/queue/"
TOPIC_PREFIX = "/topic/"

_RESERVED_SUFFIX = re.compile(r"(\.dlq|-dlq|\.retry\.[0-9]+)\Z")


class Grammar:
    """The valid form of one kind of name."""

    def __init__(
        self, label: str, limit: int, punctuation: str = "", *, any_suffix: bool = False, double_colons: bool = False
    ) -> None:
        self._label = label
        self._limit = limit
        self._any_suffix = any_suffix
        self._double_colons = double_colons
        self._forbidden = re.compile(f"[^A-Za-z0-9_{punctuation}-]")
        self._alphabet = " ".join("_-" + punctuation)

    def check(self, name: object) -> str:
        """Return the name, or raise INVALID_NAME with the rule that it violates."""
        if not isinstance(name, str):
            raise self.error(name, "is not a string")
        if match := self._forbidden.search(name):
            fault = f"has {match[0]!r} at position {match.start()}: use only letters, digits and {self._alphabet}"
        elif not name:
            fault = "is empty"
        elif len(name) > self._limit:
            fault = f"is {len(name)} bytes long, more than {self._limit}"
        elif name[0] == "." or name[-1] == "." or ".." in name:
            fault = "has an empty token: dots must separate non-empty tokens"
        elif not self._double_colons and "::" in name:
            fault = "contains ::, which is allowed only in function ids"
        elif not self._any_suffix and _RESERVED_SUFFIX.search(name):
            fault = "ends in .dlq, -dlq or .retry.<number>, which are reserved for dead-letter and retry queues"
        else:
            return name
        raise self.error(name, fault)

    def error(self, name: object, fault: str) -> WaybillError:
        return WaybillError(Code.INVALID_NAME, f"{self._label} {name!r:.80} {fault}")


EXECUTION = Grammar("execution id", 64, any_suffix=True)
NAMESPACE = Grammar("namespace", 64, any_suffix=True)
APPLICATION = Grammar("application name", 64, any_suffix=True)
ROUTE = Grammar("route", 200, ".")
QUEUE = Grammar("queue name", 200, ".")
OBSERVER = Grammar("observer id", 200, ".:")
GROUP = Grammar("group", 200, ".:")
SUBSCRIPTION = Grammar("subscription name", 200, ".:", any_suffix=True)
FUNCTION = Grammar("function id", 200, ".:", any_suffix=True, double_colons=True)
_TOPIC = Grammar("topic", 200, ".:")


def route(execution: str, name: object) -> str:
    """Return the route that `<route>`, `/queue/<route>` or `/queue/<execution>/<route>` names."""
    EXECUTION.check(execution)
    if isinstance(name, str) and name.startswith(QUEUE_PREFIX):
        owner, scoped, rest = name.removeprefix(QUEUE_PREFIX).partition("/")
        if scoped and owner != execution:
            raise WaybillError(
                Code.INVALID_NAME,
                f"queue {name!r:.80} belongs to execution {owner!r:.80}: execution {execution!r} can use only its own "
                f"routes, or topics ({TOPIC_PREFIX}…) to reach other executions",
            )
        name = rest if scoped else owner
    return ROUTE.check(name)


def bare_route(name: object) -> str:
    """Return the route that `<route>` or `/queue/<route>` names."""
    return ROUTE.check(name.removeprefix(QUEUE_PREFIX) if isinstance(name, str) else name)


def topic(name: object) -> str:
    """Return the topic that `<topic>` or `/topic/<topic>` names."""
    checked = _TOPIC.check(name.removeprefix(TOPIC_PREFIX) if isinstance(name, str) else name)
    if ".observer:" in "." + checked:
        raise _TOPIC.error(name, "has a token that begins with observer:, which is reserved for observer queues")
    return checked


def signal(name: object) -> str:
    """Return the name of a signal, or raise INVALID_ARGS."""
    if not isinstance(name, str) or not re.fullmatch("[!-~]{1,128}", name):
        raise invalid(f"invalid signal name {name!r:.80}: use 1 to 128 printable ASCII characters, without spaces")
    return name


def is_topic(name: object) -> bool:
    """Report whether a name passed to the execution-scoped wrapper selects a topic."""
    return isinstance(name, str) and name.startswith(TOPIC_PREFIX)
