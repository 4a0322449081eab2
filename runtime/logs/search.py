"""Searches logs where they are, so that only matching lines travel to the client.

A search is for a fixed text. It takes the same short time for every text, so no search can hold the node.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from runtime.container_access import LogLines, LogSearch


def matcher(search: LogSearch) -> Callable[[LogLines], LogLines]:
    """Returns a function that selects the lines with the text."""
    text = search.text.encode()
    if not search.ignore_case:
        return lambda lines: [line for line in lines if text in line.text]
    if search.text.isascii():
        text = text.lower()
        return lambda lines: [line for line in lines if text in line.text.lower()]
    folded = search.text.casefold()
    return lambda lines: [line for line in lines if folded in line.text.decode(errors="replace").casefold()]


class Matching(AsyncIterator[LogLines]):
    """The lines with the text."""

    def __init__(self, lines: AsyncIterator[LogLines], search: LogSearch) -> None:
        self._lines = lines
        self._matching = matcher(search)

    async def __anext__(self) -> LogLines:
        while True:
            if found := self._matching(await anext(self._lines)):
                return found


class After(AsyncIterator[LogLines]):
    """The lines `first`, and then those of `rest`."""

    def __init__(self, first: LogLines, rest: AsyncIterator[LogLines] | None = None) -> None:
        self._first = first
        self._rest = rest

    async def __anext__(self) -> LogLines:
        first, self._first = self._first, []
        if first:
            return first
        if self._rest is None:
            raise StopAsyncIteration
        return await anext(self._rest)
