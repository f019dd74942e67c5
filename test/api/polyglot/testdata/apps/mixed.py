"""The Python part of the application of mixed_app_test.go. As a program, it starts a run."""

import os
import sys

import waybill

app = waybill.App("mixed", blobs=os.environ["BLOBS"])


@app.stage(external=True)
def split_typescript(text: str, depth: int) -> None: ...
@app.stage(external=True)
def echo_typescript(text: str, tenant: str) -> str: ...
@app.stage(external=True)
def join_typescript(results: waybill.Results[str]) -> str: ...
@app.stage(external=True, once_field="url")
def page(url: str) -> None: ...
@app.stage(external=True, once_field="id")
def row(id: int) -> None: ...


@app.stage()
def split_python(text: str, depth: int) -> None:
    with join_typescript.after():
        echo_typescript.emit(text, "python")
        if depth > 1:
            split_typescript.emit(text, depth - 1)


@app.stage(group_field="tenant")
def echo_python(text: str, tenant: str) -> str:
    return f"{waybill.current_delivery().group}:{text}"


@app.stage()
def join_python(results: waybill.Results[str]) -> str:
    return " ".join(sorted(f"{stage}({value})" for stage, value in results.items()))


@app.stage()
def grow_python(size: int, emits: bool) -> str | None:
    text = "x" * size
    return echo_typescript.emit(text, "python") if emits else text


@app.stage()
def links_python(urls: list[str], ids: list[int]) -> None:
    for url in urls:
        page.emit(url)
    for id in ids:
        row.emit(id)


if __name__ == "__main__":
    run = split_typescript.using(final=join_typescript).start(sys.stdin.buffer.read().decode(), 3)
    sys.stdout.buffer.write(run.result().encode())
