"""Builds a word index. Both steps are idempotent, because a message can be delivered again."""

import hashlib
import json
import os
import re
from pathlib import Path


def index_file(file: Path, output: Path) -> None:
    """Store the words of one file as a part of the index."""
    words = sorted(set(re.findall(r"\w+", file.read_text("utf-8").lower())))
    _write(output / "parts" / f"{hashlib.sha256(bytes(file)).hexdigest()}.json", {"file": str(file), "words": words})


def merge_indexes(output: Path) -> None:
    """Combine the parts into index.json, which lists the files of each word."""
    index: dict[str, list[str]] = {}
    for path in output.glob("parts/*.json"):
        part = json.loads(path.read_text())
        for word in part["words"]:
            index.setdefault(word, []).append(part["file"])
    _write(output / "index.json", {word: sorted(files) for word, files in index.items()})


def _write(path: Path, value: object) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    (temporary := path.with_suffix(f".{os.getpid()}.tmp")).write_text(json.dumps(value, sort_keys=True))
    temporary.replace(path)
