"""Plans a stack's recovery: chooses the newest source of each lost volume and host path. Does no I/O.

Volumes that are mounted together must end up on one node. Intact volumes and replicas fix that node, so a source that
only another node can provide is not chosen. A replica is promoted for its whole group; a volume of the group that has
an even newer source is then restored on top of it.
"""

import hashlib
from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from api.restores.recovery_sources import FoundSources, Source
from consensus.model.namespace import strip_namespace
from consensus.model.restore import PathRestore, Restore, RestoreSource, VolumeRestore
from consensus.model.stack_deploy import DeployAuthor
from consensus.model.volume_copies import copy_id
from consensus.queries.backups.lost_data import LostData, is_volume_lost
from consensus.queries.backups.recovery_constraints import UnmetConstraint, find_unmet_constraint, list_available_nodes
from consensus.queries.backups.restores import find_volume_key, has_data, list_data_users
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.host_path_homes import may_run_on
from consensus.queries.volumes.volume_groups import find_comounted_volumes, find_volume_group
from consensus.store.state import State


class RecoveryItem(Struct, frozen=True, kw_only=True):
    """The plan for one volume or host path.

    Attributes:
        source: None if the data cannot be recovered now.
        node_id: the node that gets the data; "" if the leader chooses it.
        problems: why other sources are not used.
        is_blocked: whether the data has no `source` only until one of `problems` is resolved.
        constraint: what keeps the data's apps off its node.
    """

    lost: LostData
    source: Source | None
    node_id: str = ""
    problems: tuple[str, ...] = ()
    is_blocked: bool = False
    constraint: UnmetConstraint | None = None


class RecoveryPlan(Struct, frozen=True):
    """The items of a recovery, and the volumes that fail over to a replica first."""

    items: tuple[RecoveryItem, ...]
    promotions: tuple[VolumeRestore, ...]

    @property
    def sources(self) -> list[Source]:
        return [each.source for each in self.items if each.source is not None]

    @property
    def id(self) -> str:
        """A digest of the chosen sources, by which a request confirms exactly the plan that a user has seen."""
        chosen = [(each.lost.name, each.source and each.source.title) for each in self.items]
        return hashlib.sha256(repr(chosen).encode()).hexdigest()[:16]


def plan_recovery(state: State, found: Sequence[FoundSources]) -> RecoveryPlan:
    # The node that each volume must have, by key.
    nodes = dict[str, str]()
    promotions, items = dict[str, VolumeRestore](), list[RecoveryItem]()
    volumes = [(each.lost.volume.name, each) for each in found if each.lost.volume is not None]
    for key, each in volumes:
        if len(list_live_copies(state, key)) > 1:
            nodes[key] = each.lost.node_id
        for other in (state.volumes[name] for name in find_comounted_volumes(state, key)):
            if has_data(state, other) and not is_volume_lost(state, other):
                nodes.setdefault(key, str(other.node_id))
    # Replicas come first, because they decide the node of all volumes that are mounted with them.
    bests = [(best, key, each) for key, each in volumes if (best := _choose_source(each, "")) is not None]
    for best, key, each in sorted(bests, key=lambda one: one[0].rank, reverse=True):
        if best.kind == "replica" and each.lost.name not in promotions:
            promotions |= {one.name: one for one in _list_promotions(state, key, best)}
            nodes |= dict.fromkeys(find_comounted_volumes(state, key), best.node_id)
    for key, each in volumes:
        source = _choose_source(each, nodes.get(key, ""))
        if source is not None and source.node_id:
            nodes |= dict.fromkeys(find_comounted_volumes(state, key), source.node_id)
        passed = (one for one in each.sources if source is None or one.rank > source.rank)
        problems = (*each.problems, *(_explain_passed_source(one, nodes.get(key, "")) for one in passed))
        items.append(
            RecoveryItem(lost=each.lost, source=source, problems=problems, is_blocked=each.unreadable_at_s > 0)
        )
    items += _list_intact_promoted_volumes(state, items, promotions)
    items += [_plan_host_path(state, each, nodes) for each in found if each.lost.volume is None]
    placed = (
        each if each.lost.volume is None else replace(each, node_id=nodes.get(each.lost.volume.name, ""))
        for each in items
    )
    items = [_check_constraints(state, each) for each in placed]
    waiting = {each.lost.name for each in items if each.source is None and each.constraint is not None}
    return RecoveryPlan(tuple(items), tuple(each for each in promotions.values() if each.name not in waiting))


def _check_constraints(state: State, item: RecoveryItem) -> RecoveryItem:
    """Hold back data whose apps need a node label first, because the label decides which node should get the data.

    If no label helps, the data is recovered anyway: the deploy that changes the constraint would wait for it.
    """
    if item.source is None or (unmet := find_unmet_constraint(state, item.lost, item.node_id)) is None:
        return item
    if not unmet.labels:
        problem = f"{unmet.description}, so it cannot start until that allows node {unmet.node_id}"
        return replace(item, node_id=unmet.node_id, problems=(*item.problems, problem), constraint=unmet)
    problem = f"{item.source.title} is not used yet, because {unmet.description}"
    return replace(item, source=None, problems=(*item.problems, problem), is_blocked=True, constraint=unmet)


def _choose_source(found: FoundSources, node_id: str) -> Source | None:
    """Return the best source that the node can use. `node_id` is "" for any node."""
    usable = (each for each in found.sources if not node_id or each.node_id in ("", node_id))
    best = max(usable, key=lambda each: each.rank, default=None)
    if best is None or best.kind == "replica" or best.is_lossless:
        return best
    # An older source must not replace one that is only unreadable for now.
    return best if best.at_s >= found.unreadable_at_s else None


def _explain_passed_source(source: Source, node_id: str) -> str:
    if node_id and source.node_id not in ("", node_id):
        return f"{source.title} is not used, because the volumes that are mounted with it are on node {node_id}"
    return f"{source.title} is not used, because a source that cannot be used now may be newer"


def _list_promotions(state: State, key: str, source: Source) -> Iterator[VolumeRestore]:
    group = find_volume_group(state, key)
    assert group is not None
    assert source.restore is not None
    for name in group.volumes:
        live = find_live_copy(state, name, group.writer)
        kept_copy = copy_id(live.engine_name) if live is not None and live.status == "present" else ""
        yield replace(source.restore, name=strip_namespace(name), kept_copy=kept_copy, is_fetched=True)


def _list_intact_promoted_volumes(
    state: State, items: Sequence[RecoveryItem], promotions: dict[str, VolumeRestore]
) -> list[RecoveryItem]:
    """Return the volumes that still have their data, but are replicated together with one that is missing."""
    known, others = {each.lost.name for each in items}, []
    for item in items:
        if item.source is None or item.source.kind != "replica" or item.lost.volume is None:
            continue
        for key in sorted(find_comounted_volumes(state, item.lost.volume.name)):
            if (name := strip_namespace(key)) in promotions and name not in known:
                known.add(name)
                lost = replace(item.lost, name=name, volume=state.volumes[key])
                problem = f"it is intact, but is replicated with {item.lost.name}; its current data becomes a kept copy"
                source = replace(item.source, is_lossless=False)
                others.append(RecoveryItem(lost=lost, source=source, problems=(problem,)))
    return others


def _plan_host_path(state: State, found: FoundSources, nodes: dict[str, str]) -> RecoveryItem:
    """Choose a node for a host path, and add the volumes that are mounted with it to `nodes`."""
    lost, source = found.lost, _choose_source(found, "")
    if source is None:
        return RecoveryItem(
            lost=lost, source=None, problems=tuple(found.problems), is_blocked=found.unreadable_at_s > 0
        )
    users = list_data_users(state, lost.stack, [lost.name])
    keys = {
        find_volume_key(state, lost.stack, strip_namespace(m.name)) for spec in users for m in spec.all_volume_mounts
    }
    local = [state.volumes[key] for key in sorted(keys) if key in state.volumes and state.volumes[key].type == "local"]
    fixed = [nodes.get(each.name) or (each.node_id if has_data(state, each) else None) for each in local]
    # The host paths of one app must stay together too.
    fixed += (nodes.get(f"app {spec.name}") for spec in users)
    available = list_available_nodes(state, lost.stack)
    fitting = [node.id for node in available if all(may_run_on(state, spec, node) for spec in users)]
    if (unmet := find_unmet_constraint(state, lost)) is not None:
        fitting = [unmet.node_id]
    running = {task.node_id for spec in users for task in state.list_app_tasks(spec.name)}
    node_id = next(filter(None, fixed), None) or min(
        fitting, key=lambda each: (each != lost.node_id, each not in running, each), default=""
    )
    if not node_id:
        problems = (*found.problems, f"{source.title} is not used yet, because no node is available")
        return RecoveryItem(lost=lost, source=None, problems=problems, is_blocked=True)
    nodes |= {key: node_id for each in local for key in find_comounted_volumes(state, each.name)}
    nodes |= {f"app {spec.name}": node_id for spec in users}
    return RecoveryItem(lost=lost, source=source, node_id=node_id, problems=tuple(found.problems))


def list_unfenced_nodes(state: State, plan: RecoveryPlan) -> list[str]:
    """Return the unreachable nodes whose containers may still write to the data that the recovery replaces."""

    def is_fenced(lost: LostData) -> bool:
        group = None if lost.volume is None else find_volume_group(state, lost.volume.name)
        return group is not None and group.fence == "armed"

    recovered = (each.lost for each in plan.items if each.source is not None and not is_fenced(each.lost))
    return sorted({each.node_id for each in recovered if is_node_lost_or_removed(state, each.node_id)})


def make_recovery_restore(stack: str, plan: RecoveryPlan, author: DeployAuthor | None) -> Restore:
    """Return the restore that executes a plan, which must have a source."""
    volumes, paths = [], []
    for item in plan.items:
        if (source := item.source) is None or source.kind == "replica":
            continue
        if source.restore is not None:
            volumes.append(replace(source.restore, required_node=item.node_id))
        elif source.entry is not None:
            paths.append(
                PathRestore(
                    path=item.lost.name,
                    node_id=item.node_id,
                    is_file=source.entry.is_file,
                    size_bytes=source.entry.data.size_bytes,
                    backup=source.backup,
                    lost_node="" if item.node_id == item.lost.node_id else item.lost.node_id,
                )
            )
    return Restore(
        stack=stack,
        author=author,
        source=RestoreSource(stack=stack, at_s=min(each.at_s for each in plan.sources)),
        volumes=tuple(volumes),
        paths=tuple(paths),
        has_only_data=True,
        promotions=plan.promotions,
        unrecovered=tuple(each.lost.name for each in plan.items if each.source is None),
    )
