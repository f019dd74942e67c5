"""The argument of an `on_end` job."""

import dataclasses
from typing import Literal


@dataclasses.dataclass(frozen=True)
class RunEnd:
    """An outcome of a run or a job. Its `on_end` job receives it in the parameter that has this annotation."""

    id: str
    """The id of the execution, or the message id of the job."""
    outcome: Literal["succeeded", "failed", "cancelled"]
    sequence: int
    """1 for the first outcome. A failed run or job that is redriven reaches another. Jobs can run in any order, so
    ignore a number below the highest that you have recorded."""
    reason: str = ""
    """As in `ExecutionStatus`, like `cause`. Both are empty for a success. A failed job has the reason and the error of
    its dead letter, and a cancelled one has `requested`, `expired` or `replaced`."""
    cause: str = ""
    untaken_signals: int = 0
    """The number of signals that no wait has taken or read. `ExecutionStatus` has their names."""
    job: str = ""
    """The full name of the job that has ended, such as `shop.index`. It is empty for a run."""
