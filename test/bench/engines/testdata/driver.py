# ruff: noqa: INP001, T201
"""Usage: driver.py VARIANT ITEMS. Prints the items per second of one run, from its start until its sum arrives."""

import importlib
import sys
import time

WARM_UP_ITEMS = 200  # enough to reach each of Restate's 24 partitions


def measure(run, items):
    """Return the items per second of one run, and exit if its sum is wrong."""
    start = time.monotonic()
    got = run(items)
    seconds = time.monotonic() - start
    if got != (want := sum(number * number for number in range(1, items + 1))):
        sys.exit(f"wrong sum of {items} squares: got {got!r}, want {want}")
    return items / seconds


def main(variant, items):
    """Warm up a variant, such as dbos-queue, and print its rate."""
    system, _, workflow = variant.partition("-")
    with importlib.import_module(f"bench_{system}").connect(workflow) as run:
        measure(run, WARM_UP_ITEMS)
        print(measure(run, items))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
