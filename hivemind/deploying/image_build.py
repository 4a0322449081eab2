"""Builds one image on a node, and reports its log."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

from hivemind.deploying.errors import DeployError
from hivemind.deploying.events import OutputLine, Report
from hivemind.exception_groups import first_error

if TYPE_CHECKING:
    from hivemind.client import Client
    from hivemind.deploying.build_context import Context


async def run_build(
    context: Context,
    images: Sequence[str],
    options: Mapping[str, Any],
    report: Report,
    client: Client,
    *,
    named: Mapping[str, Context] = {},
    credentials: Mapping[str, Any] = {},
) -> str:
    """Build an image, and report its log. Returns the digest. `named` are the further contexts.

    Raises DeployError if the build fails, and ClientError.
    """
    options = {**options, "contexts": list(named), "has_credentials": bool(credentials)}
    wanted = {name: value for name, value in options.items() if value}
    wanted["dockerfile"] = context.dockerfile
    last: dict[str, Any] = {}
    try:
        async with AsyncExitStack() as stack:
            archives = [await stack.enter_async_context(each.open_archive()) for each in (context, *named.values())]
            body = _Body(json.dumps(credentials).encode() + b"\n" if credentials else b"", archives)
            answer = await stack.enter_async_context(client.build_image(",".join(images), body, options=wanted))
            async for last in _read_events(answer):
                if "log" in last:
                    report(OutputLine(last["log"]))
    except BaseException as error:
        # Ctrl-C arrives in a group, too.
        raise first_error(error) from None
    if "digest" not in last:
        raise DeployError(f"{images[0]} was not built: {last.get('error', 'the response ended early')}")
    return str(last["digest"])


class _Body(AsyncIterator[bytes]):
    """`first`, followed by the pieces of each archive."""

    def __init__(self, first: bytes, archives: Sequence[AsyncIterator[bytes]]) -> None:
        self._first = first
        self._archives = deque(archives)

    async def __anext__(self) -> bytes:
        piece, self._first = self._first, b""
        while not piece:
            if not self._archives:
                raise StopAsyncIteration
            try:
                piece = await anext(self._archives[0])
            except StopAsyncIteration:
                self._archives.popleft()
        return piece


async def _read_events(answer: AsyncIterator[bytes]) -> AsyncIterator[dict[str, Any]]:
    lines: deque[bytes] = deque()
    rest = b""
    async for piece in answer:
        *complete, rest = (rest + piece).split(b"\n")
        lines.extend(complete)
        while lines:
            yield json.loads(lines.popleft())
