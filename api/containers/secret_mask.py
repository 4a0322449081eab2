"""Replaces the values of secrets in a container's output. Does no I/O.

Masking every occurrence of a word such as ``postgres`` would reveal it, because the reader knows the text around it.
A value that can occur by chance is therefore masked only where the line presents it as a credential.
"""

import re
from collections.abc import Iterable, Iterator
from urllib.parse import quote_from_bytes, unquote_to_bytes

MASK = b"***"
MIN_LENGTH = 4
_COMMON = re.compile(rb"[A-Za-z][a-z]{0,11}|[A-Z]{1,12}|[0-9.]{1,7}")
"""A single word or a short number."""
_URL_PASSWORD = re.compile(rb"://[^\s:/@]*:([^\s/]+)@")
_NAMED_CREDENTIAL = re.compile(rb"(?i)(?:pass|pwd|secret|token|key|auth)\w{0,32}[\"']?(?: ?[=:] ?| is )[\"']?([\w.]+)")


class SecretMask:
    """Masks each line of the given values, the passwords of URLs in them, and the URL-encoded forms of both."""

    def __init__(self, values: Iterable[bytes]) -> None:
        parts = {part for value in values for part in _list_parts(value) if len(part) >= MIN_LENGTH}
        self._common = {part for part in parts if _COMMON.fullmatch(part)}
        # Replace the longest first, since one may be part of another.
        self._distinctive = sorted(parts - self._common, key=lambda part: (-len(part), part))

    def __bool__(self) -> bool:
        return bool(self._common or self._distinctive)

    def apply(self, line: bytes) -> bytes:
        for part in self._distinctive:
            line = line.replace(part, MASK)
        if not any(part in line for part in self._common):
            return line
        if line.strip() in self._common:
            return MASK
        return _NAMED_CREDENTIAL.sub(self._mask_credential, _URL_PASSWORD.sub(self._mask_credential, line))

    def _mask_credential(self, found: re.Match[bytes]) -> bytes:
        value, start = found[1].rstrip(b"."), found.start(1) - found.start()
        return found[0][:start] + MASK + found[0][start + len(value) :] if value in self._common else found[0]


def _list_parts(value: bytes) -> Iterator[bytes]:
    for line in map(bytes.strip, value.splitlines()):
        passwords = _URL_PASSWORD.findall(line)
        for part in (line, *passwords, *map(unquote_to_bytes, passwords)):
            yield part
            yield quote_from_bytes(part, safe="").encode()
