"""Crawls a site, and embeds its pages. This file has all of the queue code."""

import os
import sys

from embeddings import Model, Page, Passage, Report, summarize_page
from pages import download, split

import waybill

app = waybill.App("ingest", blobs=os.environ["INGEST_BLOBS"])


@app.stage(once_field="url", rate_limit="20/1s", max_failed=10)  # each URL once per run
def fetch(url: str) -> None:
    parse.emit(url, download(url))  # a large page goes to the blob store


@app.stage(max_failed=10)
def parse(url: str, html: bytes) -> None:
    links, batches = split(url, html)
    for link in links:
        fetch.emit(link)
    with summarize.after(url):  # runs when the messages of this block have finished
        for texts in batches:
            embed.emit(texts)


@app.stage(setup=Model, concurrency=1)  # one process per worker holds the model
def embed(model: Model, texts: list[str]) -> list[Passage]:
    return model.embed(texts)


@app.stage()
def summarize(url: str, batches: waybill.Results[list[Passage]]) -> Page | None:
    return summarize_page(url, [passage for batch in batches for passage in batch])


@app.stage()
def report(pages: waybill.Results[Page]) -> Report:
    return Report(pages=list(pages), skipped=pages.skipped)


if __name__ == "__main__":
    run = fetch.using(final=report, deadline=3600).start(sys.argv[1])
    print(run.result().model_dump_json())
