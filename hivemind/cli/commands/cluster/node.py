"""The ``hivemind node`` commands, which list, drain, label, taint and remove nodes."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.commands.cluster.node_add import add
from hivemind.cli.commands.cluster.node_reboot import reboot
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.templates.list_view import Row
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_list_command, add_request, run_for_each_name
from hivemind.client import ApiError
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.waits.drain_progress import count_replicas_before_drain, wait_until_drained
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.terminal.failure_impact import print_failure_impact

_COLUMNS = {
    "ID": "id",
    "STATUS": "status",
    "ROLE": "role",
    "ADDRESS": "address",
    "CPU FREE": "free_cpu",
    "MEMORY FREE": "free_memory",
    "CONTAINERS": "containers",
    "JOINED": "joined_at",
    "ENGINE": "engine",
    "VERSION": "version",
    "LABELS": "labels",
}
_GIBIBYTE = 1 << 30
EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")


def _add_capacity_columns(row: Row) -> Row:
    """Add table columns with the node's free and total CPU and memory."""
    has = row["resources"]
    free, total = (has[name] / _GIBIBYTE for name in ("memory_available", "memory_total"))
    return {
        **row,
        "free_cpu": f"{has['cpu_available']:.1f}/{has['cpu_total']:g}",
        "free_memory": f"{free:.1f}/{total:.1f}GiB",
    }


@click.group()
def node() -> None:
    """Manage nodes.

    All nodes run containers and serve the API. The role `manager` only means that the cluster has chosen the node as a
    Raft voter.
    """


node.add_command(add)
node.add_command(reboot)
add_list_command(node, "/nodes", "nodes", _COLUMNS, "List nodes.", row=lambda row: _add_capacity_columns(row))
add_request(
    node,
    "info",
    "GET",
    "/nodes/{node_id}",
    "Show a node, including the progress and blockers of a drain.",
)
add_request(node, "health", "GET", "/health/node/{node_id}", "Show a node's current and past load.")


@node.command()
@click.argument("node_id", **MULTIPLE_NAMES)
@click.option("--drain/--no-drain", default=False, help="Also move its containers to other nodes.")
@click.option("--wait", is_flag=True, help="With --drain: wait until no container is left, and report blockers.")
@click.option("--timeout", type=DurationType(), default=900.0, show_default=True, help="Time to wait.")
@pass_session
def maintenance(session: Session, node_id: Sequence[str], drain: bool, wait: bool, timeout: float) -> None:
    """Cordon nodes: schedule no new containers on them, until `node activate`."""
    _put_into_maintenance(session, node_id, drain=drain, wait=wait, timeout=timeout)


@node.command()
@click.argument("node_id", **MULTIPLE_NAMES)
@click.option("--wait", is_flag=True, help="Wait until the apps serve on other nodes, and report blockers.")
@click.option("--timeout", type=DurationType(), default=900.0, show_default=True, help="Time to wait.")
@pass_session
def drain(session: Session, node_id: Sequence[str], wait: bool, timeout: float) -> None:
    """Cordon nodes and move all their containers to other nodes.

    If possible, replacements start before the old containers stop. Replicated volumes move with their containers.
    Containers with other local volumes stay until you move the volume; --wait exits 1 when only these are left.
    """
    _put_into_maintenance(session, node_id, drain=True, wait=wait, timeout=timeout)


def _put_into_maintenance(
    session: Session, node_ids: Sequence[str], *, drain: bool, wait: bool, timeout: float
) -> None:
    if wait and not drain:
        raise click.UsageError("--wait requires --drain")
    changed: list[str] = []
    moved: dict[str, Counter[tuple[str, str]]] = {}

    async def work(client: AsyncRequests, node_id: str) -> Any:
        if wait:
            moved[node_id] = await count_replicas_before_drain(client, node_id)
        answer = await client.post(f"/nodes/{path_part(node_id)}/maintenance", {"enable": True, "drain": drain})
        changed.append(node_id)
        if drain and not wait:
            await _warn_of_volume_bound_containers(client, node_id)
        return answer

    def wait_for_all() -> None:
        for node_id in changed if wait else ():
            wait_until_drained(session, node_id, timeout, moved[node_id])

    run_for_each_name(session, node_ids, work, before_output=wait_for_all)


async def _warn_of_volume_bound_containers(client: AsyncRequests, node_id: str) -> None:
    """Warn about containers that will stay on a draining node because of their volumes."""
    try:
        drain = (await client.get(f"/nodes/{path_part(node_id)}"))["drain"]
    except ApiError as error:
        if error.status != 403:
            raise
        return  # An API key may have permission to drain a node but not to read it.
    for container in drain["remaining"] if drain else ():
        if container.get("pinned"):
            print_note(f"warning: {container['id']} stays: {container['message']}")


@node.command()
@click.argument("node_id", **MULTIPLE_NAMES)
@pass_session
def activate(session: Session, node_id: Sequence[str]) -> None:
    """Take nodes out of maintenance."""
    run_for_each_name(
        session, node_id, lambda client, each: client.post(f"/nodes/{path_part(each)}/maintenance", {"enable": False})
    )


@node.command()
@click.argument("node_id")
@click.argument("changes", nargs=-1, required=True, metavar="KEY=VALUE|KEY-…")
@pass_session
def label(session: Session, node_id: str, changes: tuple[str, ...]) -> None:
    """Set labels on a node. KEY- removes a label."""
    labels: dict[str, str | None] = {}
    for text in changes:
        key, equals, value = text.partition("=")
        if equals and key:
            labels[key] = value
        elif len(text) > 1 and text.endswith("-"):
            labels[text[:-1]] = None
        else:
            raise click.UsageError(f"expected KEY=VALUE or KEY-, got {text!r}")
    _patch_labels_and_taints(session, node_id, {"labels": labels})


@node.command()
@click.argument("node_id")
@click.argument("changes", nargs=-1, required=True, metavar="KEY[=VALUE]:EFFECT|KEY[:EFFECT]-…")
@pass_session
def taint(session: Session, node_id: str, changes: tuple[str, ...]) -> None:
    """Set taints on a node. A trailing - removes a taint.

    The effects are NoSchedule, PreferNoSchedule and NoExecute.
    """
    added: list[dict[str, str]] = []
    removed: list[dict[str, str]] = []
    for text in changes:
        name, _, effect = text.removesuffix("-").partition(":")
        key, _, value = name.partition("=")
        if not key or (effect and effect not in EFFECTS) or not (effect or text.endswith("-")):
            raise click.UsageError(f"expected KEY[=VALUE]:EFFECT or KEY[:EFFECT]-, got {text!r}")
        if text.endswith("-"):
            removed.append({"key": key, "effect": effect})
        else:
            added.append({"key": key, "value": value, "effect": effect})
    _patch_labels_and_taints(session, node_id, {"add_taints": added, "remove_taints": removed})


def _patch_labels_and_taints(session: Session, node_id: str, body: dict[str, Any]) -> None:
    print_in_output_format(session.output, session.ask(lambda client: client.patch(f"/nodes/{node_id}/labels", body)))


@node.command("rm")
@click.argument("node_id", **MULTIPLE_NAMES)
@click.option("--force", "-f", is_flag=True, help="Remove nodes even if they have containers, which are rescheduled.")
@click.option(
    "--rotate-keys",
    is_flag=True,
    help="Lock the machines out: rotate the join token and the gossip, secret and login keys. Ends all sessions.",
)
@pass_session
def rm(session: Session, node_id: Sequence[str], force: bool, rotate_keys: bool) -> None:
    """Remove nodes from the cluster. Without --force, they must have no containers and not be the writer of a
    replicated volume.

    A removed machine still knows the join token and the cluster's keys. If it was stolen or compromised, add
    --rotate-keys, which also works for an already removed node.
    """
    if not rotate_keys:
        run_for_each_name(
            session, node_id, lambda client, each: client.delete(f"/nodes/{path_part(each)}", force=force)
        )
        return
    if len(node_id) > 1:
        # The second machine would still be a member when the keys rotate, and the rotation would end this session
        # before its removal.
        raise click.UsageError("--rotate-keys takes one node: remove the others first, without it")
    path = f"/nodes/{path_part(node_id[0])}/lock-out"
    print_in_output_format(session.output, session.ask(lambda client: client.post(path, {"force": force})))


@node.command()
@click.argument("node_id", metavar="NODE")
@pass_session
def survival(session: Session, node_id: str) -> None:
    """Show what stops if NODE fails, and how to prevent it."""
    answer = session.ask(lambda client: client.get(f"/nodes/{path_part(node_id)}/survival"))
    print_failure_impact(session.output, answer, is_qualified=True)
