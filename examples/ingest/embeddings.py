"""Embeds passages, and summarizes a page by its most typical one."""

import numpy as np
import onnxruntime  # type: ignore[import-untyped]
from huggingface_hub import hf_hub_download
from pydantic import BaseModel
from tokenizers import Tokenizer, Truncation

MODEL = "Xenova/all-MiniLM-L6-v2"
MAX_TOKENS = 256


class Passage(BaseModel):
    text: str
    vector: list[float]


class Page(BaseModel):
    url: str
    passages: int
    summary: str
    vector: list[float]


class Report(BaseModel):
    pages: list[Page]
    skipped: int


class Model:
    """Maps a text to a unit vector of 384 numbers. Its first use on a host downloads 90 MB."""

    def __init__(self) -> None:
        tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
        tokenizer.padding, tokenizer.truncation = None, Truncation(max_length=MAX_TOKENS)
        self._tokenizer = tokenizer.compile()
        self._session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))

    def embed(self, texts: list[str]) -> list[Passage]:
        passages = []
        for text in texts:
            ids = np.array([self._tokenizer.encode(text).ids], dtype=np.int64)
            inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
            token_vectors = self._session.run(None, inputs)[0][0]
            passages.append(Passage(text=text, vector=_unit_mean(token_vectors)))
        return passages


def summarize_page(url: str, passages: list[Passage]) -> Page | None:
    """Return a page's mean vector and the passage that is closest to it, or None for a page without text."""
    if not passages:
        return None
    vectors = np.array([passage.vector for passage in passages])
    mean = _unit_mean(vectors)
    return Page(url=url, passages=len(passages), summary=passages[np.argmax(vectors @ mean)].text, vector=mean)


def _unit_mean(vectors: np.ndarray) -> list[float]:
    mean = vectors.mean(axis=0)
    return [round(float(number), 6) for number in mean / np.linalg.norm(mean)]
