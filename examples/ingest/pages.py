"""Downloads web pages, and extracts their links and text."""

from html.parser import HTMLParser
from urllib.parse import quote, urldefrag, urljoin, urlsplit
from urllib.request import urlopen

PASSAGE_WORDS = 150
BATCH_PASSAGES = 128


def download(url: str) -> bytes:
    """Return the HTML at a URL, or no bytes for other content."""
    if urlsplit(url).scheme not in ("http", "https"):
        raise ValueError(f"invalid URL {url!r}: use http or https")
    with urlopen(url, timeout=30) as response:  # noqa: S310 - the scheme is checked
        return bytes(response.read()) if response.headers.get_content_type() == "text/html" else b""


def split(url: str, html: bytes) -> tuple[list[str], list[list[str]]]:
    """Return a page's links within its site, and its passages in batches. Raises unless the page is UTF-8."""
    parser = _Parser()
    parser.feed(html.decode())
    parser.close()
    links = {quote(urldefrag(urljoin(url, link)).url, safe="%/:?&=+@[]") for link in parser.links}
    internal = sorted(link for link in links if urlsplit(link)[:2] == urlsplit(url)[:2])
    passages = [" ".join(words) for words in _batched(parser.words, PASSAGE_WORDS)]
    return internal, _batched(passages, BATCH_PASSAGES)


def _batched(items: list[str], size: int) -> list[list[str]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


class _Parser(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.links: list[str] = []
        self.words: list[str] = []
        self._is_code = False

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self._is_code = tag in ("script", "style")
        if tag == "a" and (link := dict(attrs).get("href")):
            self.links.append(link)

    def handle_endtag(self, tag: str) -> None:
        self._is_code = False

    def handle_data(self, data: str) -> None:
        if not self._is_code:
            self.words += data.split()
