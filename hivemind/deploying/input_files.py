"""Read user-supplied input files from paths, standard input and URLs."""

import sys
from pathlib import Path

lazy import httpx2

from hivemind.deploying.errors import InvalidInput

URL_PREFIXES = ("http://", "https://")


def read(file: Path) -> bytes:
    """Return the contents of `file`; `-` is standard input. Raises OSError."""
    return sys.stdin.buffer.read() if str(file) == "-" else file.read_bytes()


def download(url: str, option: str) -> bytes:
    """Download `url`. Raises InvalidInput, whose message names the command-line `option`."""
    try:
        answer = httpx2.get(url, follow_redirects=True, timeout=30.0)
        answer.raise_for_status()
    except (httpx2.HTTPError, httpx2.InvalidURL) as error:
        raise InvalidInput(f"{option}: {url}: {error}") from None
    return answer.content
