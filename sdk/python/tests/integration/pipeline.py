"""The application of test_runs.py."""

import os

import waybill

app = waybill.App("pipeline", blobs=os.environ["PIPELINE_BLOBS"])


@app.stage()
def branch(depth: int) -> int | None:
    if not depth:
        return 1
    with add.after():
        for _ in range(3):
            branch.emit(depth - 1)
    return None


@app.stage()
async def add(values: waybill.Results[int]) -> int:
    return sum([value async for value in values])


@app.stage(once_field="page")
def visit(page: int, padding: str) -> int:
    visit.emit((page + 1) % 3, padding)
    return 1


@app.stage(max_failed=2)
def fill(size: int) -> str:
    if size < 0:
        raise waybill.Reject("negative size")
    return "x" * size


@app.stage()
def concatenate(prefix: str, parts: waybill.Results[str]) -> tuple[str, int]:
    assert [name for name, _ in parts.items()] == ["fill"] * len(parts)
    return prefix + "".join(parts), parts.skipped


@app.stage()
def ask(timeout: float | None, padding: str = "") -> None:
    answer.on("approval", timeout=timeout).emit(padding)


@app.stage()
async def answer(padding: str, approval: waybill.Results[int]) -> int:
    return len(padding) + sum([value async for value in approval])


@app.job(group_field="tenant", result_ttl=600)
async def echo(text: str, tenant: str) -> tuple[str, str]:
    return text, waybill.current_delivery().group


@app.stage()
def open_chat() -> None:
    chat.on(["message", "bye"]).emit([])


@app.stage()
def chat(history: list[str], message: waybill.Results[str]) -> str | None:
    if message.signal == "bye":
        return " ".join(history)
    chat.on(["message", "bye"]).emit([*history, *message])
    return None


@app.stage()
def transcript(chats: waybill.Results[str]) -> list[str]:
    return list(chats)
