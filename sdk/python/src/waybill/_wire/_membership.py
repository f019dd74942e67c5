"""Detection of a NATS node that is cut off from the majority of its cluster."""

from __future__ import annotations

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

    def reset(self, announced: list[str]) -> None:
        """Start over on a new connection."""
        self._missing, self._minority_checks = {}, 0
        self._observe(announced)

    def _observe(self, announced: list[str]) -> None:
        self._announced, self._stable_checks = announced, 0
        if len(announced) >= len(self.members):
            self.members = announced

    def check(self, announced: list[str]) -> list[str]:
        """Return the addresses to which the client should try to move now, which is usually none."""
        # A node that can receive but not send keeps reopening its routes, so a returning address stays missing.
        self._missing = {address: checks - 1 for address, checks in self._missing.items() if checks > 1}
        if announced != self._announced:
            self._missing.update(dict.fromkeys(set(self._announced) - set(announced), _WITHDRAWN_CHECKS))
            self._observe(announced)
        self._stable_checks += 1
        unreached = [address for address in self.members if address not in announced or address in self._missing]
        if len(self.members) < 2 or 2 * len(unreached) < len(self.members):
            self._minority_checks, self._patience = 0, _MIN_PATIENCE
            if self._stable_checks >= _SHRINK_CHECKS:
                self.members = announced
            return []
        self._minority_checks += 1
        if self._minority_checks < self._patience:
            return []
        self._minority_checks, self._patience = 0, min(2 * self._patience, _MAX_PATIENCE)  # no majority may exist
        return unreached
