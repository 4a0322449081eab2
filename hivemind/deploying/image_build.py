"""Builds one image on a node, and shows its log."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from hivemind.exception_groups import first_error

if TYPE_CHECKING:
    from hivemind.client import Client
    from hivemind.deploying.build_context import Context


async def run_build(
    context: Context, images: Sequence[str], options: Mapping[str, Any], client: Client, *, quiet: bool = False
) -> str:
    """Build an image, and print the log to standard error. Returns the digest.

    Raises click.ClickException if the build fails, and ClientError.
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
                if "log" in last and not quiet:
                    click.echo(last["log"], err=True)
    except BaseException as error:
        # Ctrl-C arrives in a group, too.
        raise first_error(error) from None
    if "digest" not in last:
        raise click.ClickException(f"{images[0]} was not built: {last.get('error', 'the answer ended early')}")
    return str(last["digest"])


async def _read_events(answer: AsyncIterator[bytes]) -> AsyncIterator[dict[str, Any]]:
    lines: deque[bytes] = deque()
    rest = b""
    async for piece in answer:
        *complete, rest = (rest + piece).split(b"\n")
        lines.extend(complete)
        while lines:
            yield json.loads(lines.popleft())
