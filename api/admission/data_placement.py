"""Rejects API requests that would put a volume's data on a node outside its tenant."""

from collections.abc import Iterator

from api.http.errors import Conflict
from consensus import commands
from consensus.model.node import TENANT_LABEL
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.state import State


def may_store_namespace_data(state: State, namespace: str, node_id: str) -> bool:
    """Return whether the node may store the namespace's data. Unknown nodes pass, since commands report them."""
    return node_id not in state.nodes or state.nodes[node_id].is_dedicated_to_tenant(
        state.find_required_tenant_label(namespace)
    )


def require_allowed_node(state: State, namespace: str, node_id: str) -> None:
    """Raise Conflict if the node may not store the namespace's data."""
    if not may_store_namespace_data(state, namespace, node_id):
        tenant = state.find_required_tenant_label(namespace)
        wanted = f"has the label {TENANT_LABEL}={tenant}" if tenant else "is not reserved for a tenant"
        raise Conflict(f"node: the volumes of namespace {namespace!r} need a node that {wanted}, unlike {node_id}")


def check_volume_placement(state: State, command: commands.AnyCommand) -> None:
    """Raise Conflict if the command places a volume on another tenant's node. Data already there may stay."""
    for namespace, node_id in _list_volume_placements(state, command):
        require_allowed_node(state, namespace, node_id)


def _list_volume_placements(state: State, command: commands.AnyCommand) -> Iterator[tuple[str, str]]:
    match command:
        case commands.Batch():
            for each in command.commands:
                yield from _list_volume_placements(state, each)
        case commands.CreateVolume(volume=volume) if volume.node_id is not None and volume.cloned_from is None:
            yield volume.namespace, volume.node_id
        case commands.BindVolume():
            yield from _list_move_destination(state, command.name, command.node_id)
        case commands.BeginHandover():
            yield from _list_move_destination(state, command.volume, command.to)
        case commands.PromoteCopy() if (group := find_volume_group(state, command.volume)) is not None:
            chosen = [command.node_id] if command.node_id else group.mirror_ids
            if not any(may_store_namespace_data(state, group.namespace, each) for each in chosen):
                yield from ((group.namespace, each) for each in chosen)
        case commands.RestoreKeptCopy() | commands.UndoVolume() if copy := state.kept_copies.get(command.copy_id):
            if copy.volume in state.volumes:
                yield from _list_move_destination(state, copy.volume, copy.node_id)
            else:
                yield copy.namespace, copy.node_id


def _list_move_destination(state: State, name: str, node_id: str) -> Iterator[tuple[str, str]]:
    if (volume := state.volumes.get(name)) is not None and volume.node_id != node_id:
        yield volume.namespace, node_id
