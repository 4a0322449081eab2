"""The ``hivemind image`` commands, which list, pull, untag and prune images."""

from collections.abc import Mapping, Sequence
from typing import Any

import click
lazy import trio

from hivemind.cli.commands.images.build import build
from hivemind.cli.commands.images.push import push
from hivemind.cli.commands.images.scan import scan
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, run_for_each_name
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.client import Client, ClientError
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.terminal.progress import ProgressBar, show_bar

_COLUMNS = {
    "IMAGE": "image",
    "NODE": "node_id",
    "SIZE": "size",
    "CONTAINERS": "containers",
    "PULLED": "pulled",
    "LAST USED": "last_used",
}
_HELD = {
    "IMAGE": "name",
    "NAMESPACE": "namespace",
    "SIZE": "size",
    "NODES": "nodes",
    "PUSHED": "pushed_at",
    "STATUS": "status",
}
_REMOVED = {"IMAGE": "image", "NODE": "node_id", "FREED": "freed"}
_PULL_TIMEOUT_S = 3600.0
_PROGRESS_INTERVAL_S = 0.5
_MEBIBYTE = 1 << 20
_ID_WIDTH = len("sha256:") + 12
"""The length of an abbreviated image ID, as `docker images` shows it."""
_all_or_one = click.option("--node", help="Node (default: all).")


@click.group()
def image() -> None:
    """Manage images on the nodes.

    Nodes garbage-collect unused images: `hivemind admin config get 'images.*'`.
    """


image.add_command(build)
image.add_command(push)
image.add_command(scan)


@image.command()
@_all_or_one
@as_list_command(_COLUMNS, readable=lambda row: _format_image_row(row))
def ls(session: Session, node: str | None) -> Sequence[Row]:
    """List images."""
    rows = fetch_all_rows(session, "/images", "images", node=_to_node_filter(node))
    if session.output == "table":
        for name in rows[0]["unanswered"] if rows else ():
            click.echo(f"warning: node {name} did not respond", err=True)
    return rows if node is not None else [*rows, *_list_registry_only_images(session, rows)]


def _list_registry_only_images(session: Session, rows: Sequence[Row]) -> list[Row]:
    """Return table rows for images that are in the cluster's registry but not on any node's container engine."""
    present = {name for row in rows for name in row["names"]}
    return [
        {
            "node_id": None,
            "id": image["digest"],
            "names": [image["name"]],
            "digests": [],
            "size": image["size"],
            "containers": 0,
            "pulled": False,
            "created_at": image["pushed_at"],
            "last_used": image["pushed_at"],
            "unanswered": [],
        }
        for image in fetch_all_rows(session, "/images/held", "images")
        if image["name"] not in present and image.get("status") != "lost"
    ]


@image.command()
@as_list_command(_HELD, readable=lambda row: _format_image_row({**row, "names": [row["name"]]}))
def held(session: Session) -> Sequence[Row]:
    """List the images stored in the cluster: those built on a node or pushed."""
    return fetch_all_rows(session, "/images/held", "images")


@image.command()
@click.argument("image", **MULTIPLE_NAMES)
@pass_session
def rm(session: Session, image: Sequence[str]) -> None:
    """Untag images stored in the cluster.

    The image is kept as long as an app could be rolled back to it.
    """

    async def one(client: AsyncRequests, name: str) -> Any:
        return await client.post("/images/remove", {"image": name, "namespace": session.namespace or "default"})

    run_for_each_name(session, image, one)


def _to_node_filter(node: str | None) -> str | None:
    return None if node == "all" else node


def _format_image_row(row: dict[str, Any]) -> dict[str, Any]:
    """Format a row for a table, with the names joined into one column and the sizes in MiB."""
    names = row["names"] or row.get("digests") or [row["id"][:_ID_WIDTH]]
    sizes: dict[str, Any] = {name: f"{row[name] / _MEBIBYTE:.1f}MiB" for name in ("size", "freed") if name in row}
    return {**row, "image": ", ".join(names), **sizes}


@image.command()
@click.argument("image")
@_all_or_one
@pass_session
def pull(session: Session, image: str, node: str | None) -> None:
    """Pull an image on the nodes, with the namespace's registry logins."""
    body = {"image": image, "node": _to_node_filter(node), "namespace": session.namespace or "default"}
    body = {name: value for name, value in body.items() if value is not None}

    async def follow(client: Client, shown: ProgressBar) -> None:
        sizes: dict[tuple[str, str], int] = {}
        while True:
            await trio.sleep(_PROGRESS_INTERVAL_S)
            pulls = (await client.get("/images/pulls", node=_to_node_filter(node)))["pulls"]
            done, total = sum_pull_progress(pulls, sizes)
            if total:
                shown.update(done // _MEBIBYTE, total // _MEBIBYTE, f"{image}, MiB")

    async def work(client: Client) -> Any:
        with show_bar(image) as shown:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_show_progress_best_effort, follow, client, shown)
                answer = await client.request("POST", "/images/pull", body=body, timeout_s=_PULL_TIMEOUT_S)
                nursery.cancel_scope.cancel()
        return answer.data

    _report_node_results(session, session.run(work))


def sum_pull_progress(pulls: Sequence[Mapping[str, Any]], sizes: dict[tuple[str, str], int]) -> tuple[int, int]:
    """Return the downloaded bytes and the total bytes of all pulls.

    Finished pulls disappear from `pulls`, so `sizes` accumulates the size of every pull across calls.
    """
    current = {(each["node_id"], each["image"]): each["current"] for each in pulls}
    sizes |= {(each["node_id"], each["image"]): each["total"] for each in pulls}
    return sum(current.get(pull, size) for pull, size in sizes.items()), sum(sizes.values())


async def _show_progress_best_effort(follow: Any, client: Client, shown: Any) -> None:
    """Show the progress of pulls on a best-effort basis.

    If the progress cannot be read, the pull continues without it.
    """
    try:
        await follow(client, shown)
    except ClientError as error:
        shown.say(f"no progress: {error}")


@image.command()
@_all_or_one
@click.option("--all", "-a", "everything", is_flag=True, help="Also remove images that Hivemind did not pull.")
@click.option("--dry-run", is_flag=True, help="Only show what would be removed.")
@pass_session
def prune(session: Session, node: str | None, everything: bool, dry_run: bool) -> None:
    """Remove unused images.

    Keeps the images of containers and jobs, and images of app revisions that are in no registry.
    """
    body: dict[str, Any] = {"all": everything, "dry_run": dry_run}
    if _to_node_filter(node) is not None:
        body["node"] = node
    answer = session.ask(lambda client: client.post("/images/prune", body))
    if session.output == "table" and answer["removed"]:
        print_in_output_format(session.output, [_format_image_row(row) for row in answer["removed"]], _REMOVED)
        click.echo(f"{answer['freed'] / _MEBIBYTE:.1f} MiB {'would be freed' if dry_run else 'freed'}")
    _report_node_results(session, answer)


def _report_node_results(session: Session, answer: dict[str, Any]) -> None:
    """Print the API's response. Exits with 1 if any node failed."""
    if session.output == "table":
        click.echo(answer["message"])
        for problem in answer["problems"]:
            click.echo(f"{problem['node_id']}: {problem['message']}", err=True)
    else:
        print_in_output_format(session.output, answer)
    if answer["problems"]:
        raise SystemExit(1)
