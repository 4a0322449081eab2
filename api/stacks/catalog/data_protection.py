"""Set up data protection for a stack that is installed from an app catalog template.

The protections are the storage pool (which provides volume snapshots), volume replicas on other nodes, and managed
databases. This module adds their settings to the compose project, and writes the sentences that explain them in the
installation plan.
"""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from api.deploy_engine.model.desired_state import DesiredObjects
from api.formats.compose.extensions.databases import list_unmanaged_postgres_apps
from api.stacks.catalog.data_mount_checks import ServiceStorage
from api.stacks.catalog.project_draft import ProjectDraft
from consensus.model.app_spec import AppSpec
from consensus.model.volume_group import MIN_NODES_TO_FENCE, VolumePolicy
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.copy_records import is_member
from consensus.queries.volumes.update_snapshots import get_snapshot_limit
from consensus.queries.volumes.volume_groups import (
    can_have_pool,
    count_pool_capable_nodes,
    explain_unfenceable_replica,
    find_replication_policy,
    is_in_pool,
    make_database_policy,
)
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from consensus.store.tables import list_keys

_LATENCY = "each write waits for replication, typically under 0.5 s, and reads are not delayed"


class PlannedVolume(Struct, frozen=True, kw_only=True):
    """The predicted state of a mounted local volume after the deploy, given the cluster's current nodes.

    Attributes:
        users: the apps that mount the volume, by name.
        database: the managed database that stores its data in the volume; "" if there is none.
        can_be_pooled: whether the volume's node (for a new volume, any node) supports a storage pool.
        fails_over: whether a replica takes over automatically if the volume's node fails.
    """

    policy: VolumePolicy
    users: Mapping[str, AppSpec]
    database: str
    can_be_pooled: bool
    is_pooled: bool
    is_copied: bool
    is_written: bool
    fails_over: bool


def can_fail_over_volumes(state: State, stack: str) -> bool:
    """Return whether enough nodes can hold volume replicas to allow automatic failover."""
    return count_pool_capable_nodes(state, stack) >= MIN_NODES_TO_FENCE


def has_replicated_volumes(state: State, stack: str) -> bool:
    return any(find_replication_policy(state, key).copies > 1 for key in list_keys(state, "volumes", stack))


def add_default_volume_setting(layout: ProjectDraft, wanted: DesiredObjects, field: str, value: str) -> None:
    """Add a default setting for all volumes to `layout`, if the project has any local volume.

    `wanted` holds the apps and volumes that `layout` describes. Raises BrokenTemplate.
    """
    if any(volume.type == "local" for volume in wanted.volumes.values()):
        layout.get_hivemind_extension().setdefault(field, value)


def enable_managed_databases(layout: ProjectDraft, wanted: DesiredObjects, eligible: Collection[str]) -> None:
    """Turn the PostgreSQL servers among the `eligible` services into managed databases.

    Raises BrokenTemplate.
    """
    servers = set(list_unmanaged_postgres_apps(wanted.apps, wanted.volumes)).intersection(eligible)
    for name in layout.services:
        if name.lower() in servers:
            layout.get_hivemind_extension(name).setdefault("database", "postgres")


def _is_existing_database(state: State, stack: str, name: str) -> bool:
    """Return whether the app is a database already. If a deploy leaves it unchanged, it gets no default policy."""
    app = find_row_by_name(state, "apps", stack, name)
    return app is not None and app.spec.database is not None


def predict_volume_protection(
    state: State, stack: str, wanted: DesiredObjects, storage: Mapping[str, ServiceStorage]
) -> dict[str, PlannedVolume]:
    homes, hosts, planned = make_namespace_lookup(state, "volumes"), count_pool_capable_nodes(state, stack), {}
    can_fence = sum(is_member(state, node_id) for node_id in state.nodes) >= MIN_NODES_TO_FENCE
    for name, declared in wanted.volumes.items():
        key = find_or_make_row_key(homes, stack, name)
        volume, policy = state.volumes.get(key, declared), find_replication_policy(state, key)
        users = {
            each: app for each, app in wanted.apps.items() if any(mount.name == name for mount in app.all_volume_mounts)
        }
        if volume.type != "local" or not users:
            continue
        database = next((each for each, app in users.items() if app.database and storage[each].volume == name), "")
        if name in wanted.volume_policies:
            policy = wanted.volume_policies[name].apply_to(policy)
        elif database and key not in state.volume_policies and not _is_existing_database(state, stack, database):
            policy = make_database_policy(state, key, hosts)
        can_be_pooled = hosts > 0 if volume.node_id is None else can_have_pool(state, volume.node_id)
        is_pooled = is_in_pool(state, key) or (policy.needs_storage_pool and can_be_pooled)
        planned[name] = PlannedVolume(
            policy=policy,
            users=users,
            database=database,
            can_be_pooled=can_be_pooled,
            is_pooled=is_pooled,
            is_written=any(name in app.sharing_by_writable_volume for app in users.values()),
            is_copied=is_pooled and min(policy.copies, hosts) > 1 and not any(app.is_global for app in users.values()),
            fails_over=can_fence
            and policy.failover == "auto"
            and not any(map(explain_unfenceable_replica, users.values())),
        )
    return planned


def describe_volume_replicas(volumes: Mapping[str, PlannedVolume], *, may_get_copies: bool) -> Iterator[str]:
    """Yield sentences that explain which volumes survive a node failure, and the cost of replicating them."""
    copied = {name: each for name, each in volumes.items() if each.is_copied}
    for fails_over, how in ((True, "if the first one dies"), (False, "only after `hivemind volume promote`")):
        if names := [name for name, each in copied.items() if each.fails_over == fails_over]:
            yield (
                f"A second node keeps a replica of {_format_volume_names(names)}, and takes over {how}."
                " That takes the space"
                " twice, and writes are slower in the storage pool."
            )
    for database in filter(None, (each.database for each in copied.values())):
        yield f"{database} confirms each commit on a second node, so none is lost. Each waits for that node's disk."
    if alone := [name for name in volumes if name not in copied]:
        advice = f" With {MIN_NODES_TO_FENCE} nodes, installing again adds replicas." if may_get_copies else ""
        if all(volumes[name].is_pooled and volumes[name].policy.awaits_replica for name in alone):
            advice = f" With {MIN_NODES_TO_FENCE} nodes, replicas are added automatically if there is room."
        yield f"This install creates no replica of {_format_volume_names(alone)} on another node.{advice}"


def describe_failover_data_loss(wanted: DesiredObjects, volumes: Mapping[str, PlannedVolume]) -> Iterator[str]:
    """Yield sentences that explain which writes a failover can lose, and how durable responses prevent that.

    With durable responses, the reply to an HTTP write is delayed until the written data is replicated.
    """
    is_durable = any(app.has_durable_routes for app in wanted.apps.values())
    lagging = {name: each for name, each in volumes.items() if each.is_copied and each.is_written and not each.database}
    if is_durable and not any(each.is_copied for each in volumes.values()):
        yield f"Durable responses take effect once the volumes have replicas. Then {_LATENCY}."
    elif is_durable:
        yield (
            f"With durable responses, a failover loses no acknowledged HTTP write: {_LATENCY}. Writes through"
            " WebSockets, published ports, GET requests and background jobs are not covered."
        )
    elif lagging:
        limit_s = max((each.policy.max_loss_s for each in lagging.values() if each.fails_over), default=0)
        limit = f", and up to {limit_s:g} s in an automatic failover" if limit_s else ""
        mismatch = " A database may then refer to files that are missing." if len(volumes) > 1 else ""
        yield (
            f"A failover can lose the latest writes to the files in {_format_volume_names(lagging)}:"
            " usually those of a few"
            f" seconds{limit}.{mismatch}"
        )
        if any(app.routes for app in wanted.apps.values()):
            yield f"`--durable-responses` prevents that for acknowledged HTTP writes: {_LATENCY}."


def describe_storage_pool_use(state: State, volumes: Mapping[str, PlannedVolume]) -> Iterator[str]:
    if pooled := [name for name, each in volumes.items() if each.is_pooled and not each.is_copied]:
        uses = "updates and backups" if get_snapshot_limit(state) else "backups"
        yield (
            f"The storage pool holds {_format_volume_names(pooled)}, so {uses} get snapshots. Writes are slower there."
        )
    if plain := [name for name, each in volumes.items() if not each.is_pooled]:
        yield f"No storage pool holds {_format_volume_names(plain)}, so updates and backups get no snapshots."


def describe_unprotected_paths(wanted: DesiredObjects, storage: Mapping[str, ServiceStorage]) -> Iterator[str]:
    """Yield a sentence for each service that writes outside the stack's local volumes."""
    for name, app in wanted.apps.items():
        remote = (each for each in app.volumes if getattr(wanted.volumes.get(each.name), "type", "") != "local")
        paths = [each.mount_path for mounts in (app.binds, remote) for each in mounts if not each.read_only]
        paths += [storage[name].root, *storage[name].anonymous]
        if paths := [each for each in paths if each and not each.endswith(".sock")]:
            yield f"This install neither copies nor backs up the files that {name} writes to {', '.join(paths)}."


def _format_volume_names(names: Collection[str]) -> str:
    return f"volume{'s' if len(names) > 1 else ''} {', '.join(names)}"
