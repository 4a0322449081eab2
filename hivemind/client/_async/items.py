"""An iterator over the chunks or lines of a streamed HTTP response, with safe cleanup."""

from collections.abc import AsyncIterator, Callable
from typing import Self

import httpx2


class AsyncItems[Item]:
    """Wraps `items`, an iterator over the response `answer`, and converts transport errors with `translate`.

    Close it before the response. httpx reads through nested generators, and only the outermost can be closed. Closing
    therefore closes the response first, and then runs the generators to completion.
    """

    def __init__(
        self,
        answer: httpx2.Response,
        items: AsyncIterator[Item],
        translate: Callable[[httpx2.TransportError], Exception],
    ) -> None:
        self._answer = answer
        self._items = items
        self._translate = translate

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        try:
            return await self._items.__anext__()
        except httpx2.TransportError as error:
            raise self._translate(error) from error

    async def aclose(self) -> None:
        await self._answer.aclose()
        try:
            async for _ in self._items:
                continue
        except httpx2.TransportError, httpx2.StreamError:
            return
