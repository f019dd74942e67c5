"""Detection of a NATS node that is cut off from the majority of its cluster.

Waybill's own nodes disconnect their clients when they are isolated, but stock NATS servers do not.
"""

import random

_WITHDRAWN_CHECKS = 5
_SHRINK_CHECKS = 60
_MIN_PATIENCE, _MAX_PATIENCE = 2, 16


class Membership:
    """Infers from the addresses that a node announces whether it reaches a majority. It is checked once per second."""

    def __init__(self) -> None:
        self.members: list[str] = []
        """The addresses of the whole cluster."""
        self._announced: list[str] = []
        self._missing: dict[str, int] = {}  # remaining checks for which an address counts as unreachable
        self._stable_checks = 0
        self._minority_checks = 0
        self._patience = _MIN_PATIENCE
        self._was_minority_at_connect = False

    def reset(self, announced: list[str]) -> None:
        """Start over on a new connection."""
        self._missing, self._minority_checks = {}, 0
        self._observe(announced)
        self._was_minority_at_connect = self._is_minority()

    def rank(self, configured: list[str], previous: str) -> list[str]:
        """Return the addresses for a reconnect: the configured ones, the previous one and the announced ones.

        The nodes of a minority come last, and so does the previous address unless it may be that of a load balancer.
        """
        ranks = dict.fromkeys(self.members, 2) | dict.fromkeys(configured, 0)
        last = self._reached() if self._is_minority() else []
        for address in ranks:
            if address == previous and address not in self.members and not self._was_minority_at_connect:
                ranks[address] = 1
            elif address == previous or address in last:
                ranks[address] = 3
        return sorted(ranks, key=lambda address: (ranks[address], random.random()))

    def _reached(self) -> list[str]:
        return [address for address in self._announced if address not in self._missing]

    def _is_minority(self) -> bool:
        return len(self.members) > 1 and bool(self._announced) and 2 * len(self._reached()) <= len(self.members)

    def _observe(self, announced: list[str]) -> None:
        self._announced, self._stable_checks = announced, 0
        if len(announced) >= len(self.members):
            self.members = announced

    def check(self, announced: list[str]) -> bool:
        """Record one check, and report whether the client should leave the node now."""
        # A node that can receive but not send keeps reopening its routes, so a returning address stays missing.
        self._missing = {address: checks - 1 for address, checks in self._missing.items() if checks > 1}
        if announced != self._announced:
            self._missing.update(dict.fromkeys(set(self._announced) - set(announced), _WITHDRAWN_CHECKS))
            self._observe(announced)
        self._stable_checks += 1
        if not self._is_minority():
            self._minority_checks, self._patience = 0, _MIN_PATIENCE
            if self._stable_checks >= _SHRINK_CHECKS:
                self.members = announced
            return False
        self._minority_checks += 1
        if self._minority_checks < self._patience:
            return False
        self._minority_checks, self._patience = 0, min(2 * self._patience, _MAX_PATIENCE)  # no majority may exist
        return True
