"""Detects a hung NATS server without periodic pings."""

_MAX_UNANSWERED_CHECKS = 3  # after a ping, on a cluster
_MAX_PATIENT_CHECKS = 2  # after a ping, until a second connection tests a single server
_MAX_SILENT_CHECKS = 15  # on a single server, where the client has no alternative
_MAX_IDLE_CHECKS = 6  # exceeds the interval of a worker's heartbeat, which therefore is its only round trip
_MIN_BUSY_CHECKS = 2  # consecutive checks with input, after which more input is expected


class Silence:
    """Measures for how long a server has sent nothing.

    It counts checks instead of seconds, so that a pause of this process is not mistaken for a hung server.
    """

    def __init__(self) -> None:
        self.has_read = self.has_written = False  # since the last check
        self._busy_checks = self._silent_checks = 0
        self._pinged_at = 0  # the silent check at which a ping became due

    def check(self) -> bool:
        """Record the end of a second, and report whether a ping is due."""
        has_read, expects_input = self.has_read, self.has_written or self._busy_checks >= _MIN_BUSY_CHECKS
        self.has_read = self.has_written = False
        if has_read:
            self._busy_checks += 1
            self._silent_checks = self._pinged_at = 0
            return False
        self._busy_checks = 0
        self._silent_checks += 1
        if self._pinged_at or not (expects_input or self._silent_checks >= _MAX_IDLE_CHECKS):
            return False
        self._pinged_at = self._silent_checks
        return True

    @property
    def is_overdue(self) -> bool:
        """Whether the reply to a ping is late, so that the server hangs or the connection was dropped silently."""
        return self._pinged_at > 0 and self._silent_checks - self._pinged_at >= _MAX_PATIENT_CHECKS

    def is_hung(self, is_clustered: bool) -> bool:
        if not is_clustered:
            return self._silent_checks >= _MAX_SILENT_CHECKS
        return self._pinged_at > 0 and self._silent_checks - self._pinged_at >= _MAX_UNANSWERED_CHECKS
