# Made from _async by scripts/sync_client.py; change it there.
"""An iterator over the chunks or lines of a streamed HTTP response, with safe cleanup."""

from collections.abc import Callable, Iterator
from typing import Self

import httpx2


class SyncItems[Item]:
    """Wraps `items`, an iterator over the response `answer`, and converts transport errors with `translate`.

    Close it before the response. httpx reads through nested generators, and only the outermost can be closed. Closing
    therefore closes the response first, and then runs the generators to completion.
    """

    def __init__(
        self,
        answer: httpx2.Response,
        items: Iterator[Item],
        translate: Callable[[httpx2.TransportError], Exception],
    ) -> None:
        self._answer = answer
        self._items = items
        self._translate = translate

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        try:
            return self._items.__next__()
        except httpx2.TransportError as error:
            raise self._translate(error) from error

    def close(self) -> None:
        self._answer.close()
        try:
            for _ in self._items:
                continue
        except httpx2.TransportError, httpx2.StreamError:
            return
