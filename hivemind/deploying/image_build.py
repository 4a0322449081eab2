"""Build one image on a cluster node, and stream its build log."""

import json
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any
from urllib.parse import quote_plus

from hivemind.client.error_text import is_unknown_parameter
from hivemind.client.errors import ApiError
from hivemind.deploying.errors import ImageNotBuilt
from hivemind.deploying.events import OutputLine, Report
from hivemind.system.exception_groups import first_error
lazy from hivemind.client import Client
lazy from hivemind.deploying.build_context import BuildContext

_SAFE_URL_OPTIONS_SIZE = 16_000
"""The maximum size of the build options in the URL.

Longer options go into the body, because a node may reject a request head of 32 KiB.
"""
_MAX_URL_OPTIONS_SIZE = 64_000
"""The hard limit for older nodes, which accept options only in the URL.

The HTTP library sends up to 64 KiB.
"""


async def run_build(
    context: BuildContext,
    images: Sequence[str],
    options: Mapping[str, Any],
    report: Report,
    client: Client,
    *,
    named: Mapping[str, BuildContext] = {},
    credentials: Mapping[str, Any] = {},
    advice: str = "",
) -> str:
    """Build an image, report its log, and return its digest. `named` holds the additional build contexts.

    Raises ImageNotBuilt if the build fails, with `advice` appended to the message. Also raises ClientError.
    """
    options = {**options, "contexts": list(named), "has_credentials": bool(credentials)}
    wanted = {name: value for name, value in options.items() if value}
    wanted["dockerfile"] = context.dockerfile
    names, size = ",".join(images), len(quote_plus(json.dumps(wanted)))
    first = _encode_json_line(credentials) if credentials else b""

    async def send(*, options_in_body: bool) -> dict[str, Any]:
        """Send the build request, report its log lines, and return the last event."""
        last: dict[str, Any] = {}
        try:
            async with AsyncExitStack() as stack:
                contexts = (context, *named.values())
                archives = [await stack.enter_async_context(each.stream_tar_archive()) for each in contexts]
                running: AbstractAsyncContextManager[AsyncIterator[bytes]]
                if options_in_body:
                    body = _BuildRequestBody(_encode_json_line(wanted) + first, archives)
                    running = client.exchange(
                        "/images/build", body, image=names, namespace=client.namespace, options_in_body="true"
                    )
                else:
                    running = client.build_image(names, _BuildRequestBody(first, archives), options=wanted)
                async for last in _read_build_events(await stack.enter_async_context(running)):
                    if "log" in last:
                        report(OutputLine(last["log"]))
        except BaseException as error:
            # Unwrap exception groups. Ctrl-C also arrives in a group.
            raise first_error(error) from None
        return last

    try:
        last = await send(options_in_body=size > _SAFE_URL_OPTIONS_SIZE)
    except ApiError as error:
        if not is_unknown_parameter(error, "options_in_body"):
            raise
        if size > _MAX_URL_OPTIONS_SIZE:
            raise ImageNotBuilt(
                images[0],
                f"its build arguments and labels have more than {_MAX_URL_OPTIONS_SIZE // 1000} kB,"
                " which this node cannot receive",
                "upgrade the cluster, or shorten them",
            ) from None
        last = await send(options_in_body=False)
    if "digest" not in last:
        reason, advice = (last["error"], advice) if "error" in last else ("the response ended early", "")
        raise ImageNotBuilt(images[0], reason, advice)
    return str(last["digest"])


def _encode_json_line(document: Mapping[str, Any]) -> bytes:
    return json.dumps(document).encode() + b"\n"


class _BuildRequestBody(AsyncIterator[bytes]):
    """The streamed body of a build request: the bytes `first`, followed by the chunks of each archive."""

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


async def _read_build_events(answer: AsyncIterator[bytes]) -> AsyncIterator[dict[str, Any]]:
    lines: deque[bytes] = deque()
    rest = b""
    async for piece in answer:
        *complete, rest = (rest + piece).split(b"\n")
        lines.extend(complete)
        while lines:
            yield json.loads(lines.popleft())
