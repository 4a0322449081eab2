"""Builds one image on a node, and reports its log."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from hivemind.deploying.errors import DeployError
from hivemind.deploying.events import OutputLine, Report
from hivemind.exception_groups import first_error

if TYPE_CHECKING:
    from hivemind.client import Client
    from hivemind.deploying.build_context import Context


async def run_build(
    context: Context, images: Sequence[str], options: Mapping[str, Any], report: Report, client: Client
) -> str:
    """Build an image, and report its log. Returns the digest.

    Raises DeployError if the build fails, and ClientError.
    """
    wanted = {name: value for name, value in options.items() if value}
    wanted["dockerfile"] = context.dockerfile
    last: dict[str, Any] = {}
    try:
        async with (
            context.open_archive() as pieces,
            client.build_image(",".join(images), pieces, options=wanted) as answer,
        ):
            async for last in _read_events(answer):
                if "log" in last:
                    report(OutputLine(last["log"]))
    except BaseException as error:
        # Ctrl-C arrives in a group, too.
        raise first_error(error) from None
    if "digest" not in last:
        raise DeployError(f"{images[0]} was not built: {last.get('error', 'the answer ended early')}")
    return str(last["digest"])


async def _read_events(answer: AsyncIterator[bytes]) -> AsyncIterator[dict[str, Any]]:
    lines: deque[bytes] = deque()
    rest = b""
    async for piece in answer:
        *complete, rest = (rest + piece).split(b"\n")
        lines.extend(complete)
        while lines:
            yield json.loads(lines.popleft())
