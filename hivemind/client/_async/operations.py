"""The base of the methods of each noun."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeVar

from hivemind.client._async.transport import AsyncTransport
from hivemind.client.answers import page_of
from hivemind.client.models import Page, Scalar

T = TypeVar("T")


class AsyncOperations(AsyncTransport):
    """Typed lists."""

    async def list_of(self, path: str, key: str, kind: type[T], query: Mapping[str, Scalar]) -> Page[T]:
        # Not by `get`, because a filter may be called `path`.
        return page_of((await self.request("GET", path, params=query)).data, key, kind)


def given(body: Mapping[str, Any]) -> dict[str, Any]:
    """`body` without the values that are None."""
    return {key: value for key, value in body.items() if value is not None}
