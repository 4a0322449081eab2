"""Warns when a volume move or a restore puts data on a node with a different CPU architecture.

Database files are not always portable. For example, PostgreSQL's trigram indexes depend on whether `char` is signed,
and silently miss rows after a move between x86-64 and arm64.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator

from consensus.model.architecture import normalize_architecture
from consensus.model.database import POSTGRES_IMAGES
from consensus.model.image import repository
from consensus.model.namespace import strip_namespace
from consensus.model.recovery_point import RecoveryPoint
from consensus.model.workload import WorkloadSpec
from consensus.queries.volumes.databases import list_volume_databases
from consensus.store.state import State

_MAX_NAMED = 5
_ADVICE = "database files may not be portable, so run `REINDEX DATABASE` in PostgreSQL, or load a dump"


def find_architecture(state: State, node_id: str | None) -> str:
    """Return the node's CPU architecture, or "" if it is unknown."""
    node = state.nodes.get(node_id or "")
    return "" if node is None else normalize_architecture(node.facts.architecture)


def has_different_architecture(state: State, writer: str | None, node_id: str) -> bool:
    """Return whether two nodes are known to have different CPU architectures."""
    own, other = find_architecture(state, writer), find_architecture(state, node_id)
    return bool(own and other) and own != other


def is_used_by_postgres(state: State, volumes: Iterable[str], specs: Iterable[WorkloadSpec]) -> bool:
    """Return whether PostgreSQL uses the volumes. `specs` are the workloads that mount them."""
    names = (repository(spec.image).rpartition("/")[2] for spec in specs)
    return any(map(POSTGRES_IMAGES.fullmatch, names)) or any(list_volume_databases(state, name) for name in volumes)


def warn_of_cross_architecture_move(
    state: State, volumes: Collection[str], writer: str | None, node_id: str
) -> list[str]:
    if not has_different_architecture(state, writer, node_id):
        return []
    other = f"node {node_id} is {find_architecture(state, node_id)}"
    return [f"{_describe_data_origin(volumes, find_architecture(state, writer))}, and {other}: {_ADVICE}"]


def warn_of_cross_architecture_restore(
    point: RecoveryPoint, list_targets: Callable[[str], Iterable[str]]
) -> Iterator[str]:
    """Yield warnings for volumes that may be restored on a different architecture than they were written on.

    `list_targets` returns the architectures on which a volume may be restored. Dumps are portable, and cause no
    warning.
    """
    changes: dict[tuple[str, str], set[str]] = defaultdict(set)
    for entry in point.volumes:
        for target in list_targets(entry.name) if entry.architecture and not (entry.dump or entry.host_path) else ():
            if target and target != entry.architecture:
                changes[entry.architecture, target].add(entry.name)
    for (written, target), names in sorted(changes.items()):
        yield f"{_describe_data_origin(names, written)}, and may be restored on {target}: {_ADVICE}"


def _describe_data_origin(volumes: Collection[str], written: str) -> str:
    names = sorted(map(strip_namespace, volumes))
    more = f" and {len(names) - _MAX_NAMED} more" if names[_MAX_NAMED:] else ""
    return f"the data of volume{'s' * (len(names) > 1)} {', '.join(names[:_MAX_NAMED])}{more} was written on {written}"
