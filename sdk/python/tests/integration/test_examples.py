"""The ingestion pipeline in examples/."""

import json
import sys

from conftest import EXAMPLES, TIMEOUT

INGEST = EXAMPLES / "ingest"


def test_ingestion_has_at_most_30_lines_of_queue_code():
    lines = (INGEST / "ingest.py").read_text().splitlines()
    assert sum(1 for line in lines if line.strip()) <= 30


def test_ingestion_indexes_files_and_stops_at_dead_letter(worker, start, tmp_path):
    (source := tmp_path / "in").mkdir()
    for number in range(50):
        (source / f"{number}.txt").write_text(f"Common word{number}")
    good = start(sys.executable, "ingest.py", source, tmp_path / "good", cwd=INGEST)
    good.expect("0 of 1 steps done")
    worker("ingest:app", "--concurrency=2", cwd=INGEST)
    assert good.wait(TIMEOUT) == 0
    index = json.loads((tmp_path / "good" / "index.json").read_text())
    assert (len(index["common"]), index["word7"]) == (50, [str(source / "7.txt")])

    (source / "bad.txt").write_bytes(b"\xff")
    bad = start(sys.executable, "ingest.py", source, tmp_path / "bad", cwd=INGEST)
    bad.expect("failed with 1 dead letters")
    assert (bad.wait(TIMEOUT), (tmp_path / "bad" / "index.json").exists()) == (1, False)
