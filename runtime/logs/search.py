"""Search a container's log on its own node, so that only matching lines are sent to the client.

Only fixed strings are supported. Every search is then equally fast, so no search can tie up the node.
"""

from collections.abc import AsyncIterator, Callable

from runtime.container_access import LogLines, LogSearch


def make_line_filter(search: LogSearch) -> Callable[[LogLines], LogLines]:
    """Return a function that selects the lines that contain the search text."""
    text = search.text.encode()
    if not search.ignore_case:
        return lambda lines: [line for line in lines if text in line.text]
    if search.text.isascii():
        text = text.lower()
        return lambda lines: [line for line in lines if text in line.text.lower()]
    folded = search.text.casefold()
    return lambda lines: [line for line in lines if folded in line.text.decode(errors="replace").casefold()]


class MatchingLines(AsyncIterator[LogLines]):
    """An iterator that filters batches of log lines down to those containing the search text."""

    def __init__(self, lines: AsyncIterator[LogLines], search: LogSearch) -> None:
        self._lines = lines
        self._matching = make_line_filter(search)

    async def __anext__(self) -> LogLines:
        while True:
            if found := self._matching(await anext(self._lines)):
                return found


class PrependedLines(AsyncIterator[LogLines]):
    """An iterator that yields the batch `first`, and then the batches of `rest`."""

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
