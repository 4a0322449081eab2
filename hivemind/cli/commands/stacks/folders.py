"""Fills the new volumes of a stack with the files of the project's folders."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from api.views.stack import LABEL
from hivemind.client.address import path_part
from hivemind.exception_groups import first_error

if TYPE_CHECKING:
    from api.formats.compose.loader.loading import Project
    from hivemind.client import Client

_CLEANUP_S = 30.0


async def fill_volumes(client: Client, project: Project, present: Mapping[str, str | None]) -> set[str]:
    """Create the volumes of `project.folders` that are not `present`, with their files. Returns their names.

    A volume whose files did not arrive is deleted, so that the next deploy tries again. `present` has the node of each
    volume of the stack.

    Raises:
        ClientError: a request failed.
        click.ClickException: a file cannot be read.
    """
    homes, created = dict(present), set()
    for name, folder in project.folders.items():
        if name in homes:
            continue
        click.echo(f"copying {folder} to volume {name}", err=True)
        body = {"name": name, "namespace": project.name, "labels": {LABEL: project.name}}
        await client.post("/volumes/create", body)
        try:
            answer = await _upload(client, name, folder, node=_find_sibling_node(project, name, homes))
        except BaseException as error:
            with trio.move_on_after(_CLEANUP_S, shield=True):
                await client.post("/volumes/delete", {"name": name, "force": True})
            cause = first_error(error)
            if isinstance(cause, OSError):
                raise click.ClickException(f"{folder}: {cause}") from error
            raise cause from None
        homes[name] = answer["node_id"]
        created.add(name)
    return created


def _find_sibling_node(project: Project, name: str, homes: Mapping[str, str | None]) -> str | None:
    """Return the node of another volume of a service that mounts the volume `name`: a container needs all on one
    node."""
    for service in project.document["services"].values():
        mounted = [mount.get("source") for mount in service.get("volumes", ()) if mount["type"] == "volume"]
        if name in mounted:
            for other in mounted:
                if homes.get(other):
                    return homes[other]
    return None


async def _upload(client: Client, name: str, folder: Path, *, node: str | None) -> dict[str, Any]:
    from runtime.volumes.archive import write_archive

    send, receive = trio.open_memory_channel[bytes](1)

    def pack() -> None:
        write_archive(folder, lambda piece: trio.from_thread.run(send.send, piece), "zstd")

    async def packed() -> None:
        await trio.to_thread.run_sync(pack)
        # Only now: a truncated archive must not look like a whole one.
        send.close()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(packed)
        params = {} if node is None else {"node": node}
        answer = await client.upload(f"/volumes/{path_part(name)}/restore", receive, **params)
    data: dict[str, Any] = answer.data
    return data
