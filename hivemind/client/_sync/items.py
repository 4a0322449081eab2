# Made from _async by scripts/sync_client.py; change it there.
"""The pieces or lines of a streamed answer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Generic, Self, TypeVar

import httpx2

Item = TypeVar("Item")


class SyncItems(Generic[Item]):
    """An iterator over `items` of `answer`, to be closed before the answer. It raises what `translate` returns.

    httpx reads through nested generators, of which only the outermost can be closed. So closing first closes the answer
    and then runs the generators to their end.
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
        except (httpx2.TransportError, httpx2.StreamError):
            return
