# ruff: noqa: INP001
"""The fan-out on Restate. Usage: bench_restate.py HOST:PORT PROCESSES serves the handlers."""

import contextlib
import os
import sys

import httpx
import hypercorn.run
import restate

service = restate.Service("bench")


async def compute(number: int) -> int:
    """Process one item."""
    return number * number


@service.handler()
async def square(ctx: restate.Context, number: int) -> int:
    """Process one item. Restate records the result of a call, so it needs no step."""
    return await compute(number)


@service.handler()
async def calls(ctx: restate.Context, items: int) -> int:
    """Fan out to calls, which any process can handle."""
    return await join([ctx.service_call(square, number) for number in range(1, items + 1)])


@service.handler()
async def steps(ctx: restate.Context, items: int) -> int:
    """Fan out to steps in this process."""
    return await join([ctx.run_typed("square", compute, number=number) for number in range(1, items + 1)])


async def join(futures):
    """Return the sum of the results."""
    return sum([await future for future in await restate.gather(*futures)])


app = restate.app([service])


@contextlib.contextmanager
def connect(workflow):
    """Yield a function that calls the named handler and returns its sum."""
    with httpx.Client(base_url=os.environ["RESTATE_INGRESS_URL"], timeout=600, trust_env=False) as client:
        yield lambda items: client.post(f"/bench/{workflow}", json=items).raise_for_status().json()


if __name__ == "__main__":
    config = hypercorn.Config.from_mapping(
        application_path="bench_restate:app",
        bind=[sys.argv[1]],
        workers=int(sys.argv[2]),
        # Restate's SDK uses these limits in its own Hypercorn configuration.
        h2_max_concurrent_streams=2**31 - 1,
        keep_alive_max_requests=2**31 - 1,
        keep_alive_timeout=2**31 - 1,
    )
    sys.exit(hypercorn.run.run(config))
