"""API routes to list, get, create and delete volumes."""

from typing import Literal

from msgspec import Struct, field
from msgspec.structs import replace

from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.volume_copies import Copies, FailoverMode, VolumeChanged, parse_replication_policy
from api.specs.replication_warnings import warn_of_replication_policy, warn_of_unenforced_size
from api.views.mount_locations import locate_volume_mounts
from api.views.volume import VolumeItem, list_idle_users, make_volume_item
from api.views.volume_replication import make_replication_view
from consensus.authorization.access import Access
from consensus.commands import CreateVolume, DeleteVolume
from consensus.log.feature_levels import FIELDS_SINCE, GUARDED_SERVERS
from consensus.model.namespace import DEFAULT, Name, Reference, strip_namespace
from consensus.model.sizes_and_durations import Duration, Memory
from consensus.model.volume import ServerAccess, Volume
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.copy_records import describe_unreachable_data
from consensus.queries.volumes.forced_deletion import list_tasks_stopped_by_deletion
from consensus.queries.volumes.volume_groups import make_default_policy
from consensus.store.name_resolution import find_or_make_row_key


class CreateBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to create a volume.

    Attributes:
        node: the node of a volume of type `local` or `hostpath`.
        size: the size limit. For a local volume, it is enforced only in the storage pool (see `pooled`), or on a file
            system with project quotas.
        copies: the number of nodes that hold a local volume's data, including the writer. Defaults to the setting
            `volumes.copies`.
        pooled: whether to keep the data in the storage pool even if the volume is not replicated.
        max_loss: the maximum replication lag at which a replica is promoted automatically.
        failover: `manual` disables automatic failover, so that only a user can promote a replica.
        sync_interval: how often changes are replicated, from 2 s (the default) to half of `max_loss`.
    """

    __schema_name__ = "api.routes.volumes.CreateBody"

    name: Reference
    namespace: Name = DEFAULT
    size: Memory | None = None
    type: str = "local"
    labels: dict[str, str] = field(default_factory=dict)
    node: str | None = None
    path: str | None = None
    server: str | None = None
    filesystem: str | None = None
    mount_options: str | None = None
    without_quota: Literal["warn", "refuse"] = "warn"
    copies: Copies | None = None
    pooled: bool | None = None
    max_loss: Duration | None = None
    failover: FailoverMode | None = None
    sync_interval: Duration | None = None


class DeleteBody(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    force: bool = False


_MAYBE_FENCED = (
    "the cluster has no leader, so its apps are fenced and do not respond, unless their node reaches all nodes with a"
    " replica: see `hivemind help recovery`"
)


def _make_volume_item(context: ReadContext, key: str) -> VolumeItem:
    state, volume, users = context.state, context.state.volumes[key], context.containers_by_volume
    replication = make_replication_view(state, volume, users, context.mirrors.read, with_zones=context.may_read_nodes)
    item = make_volume_item(state, volume, users.get(key, []), replication)
    if volume.sources:
        item = replace(item, mounts=locate_volume_mounts(state, volume, shows_nodes=context.may_read_nodes))
    if replication is None or not replication.fenced or context.cluster.leader_id is not None:
        return item
    # Without a leader the state may be stale, and the write lease of the volume's node may have expired.
    copies = [replace(each, state="unknown") if each.state == "writing" else each for each in replication.copies]
    return replace(item, replication=replace(replication, copies=copies), message=item.message or _MAYBE_FENCED)


VOLUME = ResourceType(
    name="Volume",
    plural="volumes",
    permission="volumes:read",
    table="volumes",
    item=_make_volume_item,
    listing=ListEndpointSpec("volumes", VolumeItem),
)


async def create(call: Call) -> Response:
    """Create a volume."""
    body = await call.with_resolved_namespace(await call.decode_body(CreateBody))
    volume = Volume(
        name=body.name,
        namespace=body.namespace,
        type=body.type,
        size=body.size,
        labels=body.labels,
        created_at_s=call.now_s,
        node_id=body.node,
        path=body.path,
        server=body.server,
        filesystem=body.filesystem,
        mount_options=body.mount_options,
        without_quota=body.without_quota,
    )
    raise_for_problems(volume.problems())
    policy = parse_replication_policy(body, volume, make_default_policy(call.state, body.name))
    if volume.is_remote and not call.author.may_grant_node_access and call.state.feature_level >= GUARDED_SERVERS:
        volume = replace(volume, access=ServerAccess(guarded=True))
    await call.propose(CreateVolume(volume=_encrypt_mount_passwords(call, volume), policy=policy))
    created = call.state.volumes.get(
        find_or_make_row_key(make_namespace_lookup(call.state, "volumes"), body.namespace, body.name)
    )
    warnings = (
        []
        if created is None
        else warn_of_replication_policy(call.state, created, sees_nodes=call.read_context.may_read_nodes)
    )
    warnings += [] if created is None else warn_of_unenforced_size(call.state, created.name)
    return Response(VolumeChanged(name=body.name, message="Volume created successfully", warnings=warnings), status=201)


def _encrypt_mount_passwords(call: Call, volume: Volume) -> Volume:
    """Return `volume` with the passwords in its mount options encrypted.

    This keeps the plaintext out of the Raft log and backups.
    """
    seal = call.deps.seal
    if call.state.feature_level < FIELDS_SINCE[Volume, "access"] or not volume.has_password_to_encrypt:
        return volume
    return volume.with_sealed_options(seal((volume.mount_options or "").encode()))


async def delete(call: Call) -> Response:
    """Delete a volume. With `force`, even if containers still use it."""
    body = await call.decode_body(DeleteBody)
    return await _delete(call, call.resolve_name_to_row_key("volumes", body.name), force=body.force)


async def delete_by_path(call: Call) -> Response:
    """Delete a volume."""
    return await _delete(call, call.path["volume_name"], force=call.query.boolean("force"))


async def _delete(call: Call, name: str, *, force: bool) -> Response:
    volume, message = call.state.volumes.get(name), "Volume deleted successfully"
    note = "" if volume is None else describe_unreachable_data(call.state, volume)
    users = [] if force else list_idle_users(call.state, name)
    stopped = [task.id for task in list_tasks_stopped_by_deletion(call.state, name)] if force else []
    await call.propose(DeleteVolume(name=name, force=force), about=("volumes", name))
    if stopped:
        names = ", ".join(stopped[:5]) + (f" and {len(stopped) - 5} more" if stopped[5:] else "")
        call.warnings.append(f"stopping {names}, which used the volume; replacements start without its data")
    if users:
        call.warnings.append(f"{', '.join(users[:5])} still mounted the volume, and will start without its data")
    return Response(Message(name=strip_namespace(name), message=f"{message}. {note}" if note else message))


_VOLUME = RouteTargetRow("volumes", "volume_name")
ROUTES = (
    make_list_route(VOLUME, "/volumes", "volumes.list_volumes", "List the volumes."),
    make_detail_route(VOLUME, "/volumes/{volume_name}", _VOLUME, "volumes.get_volume", "Get a volume."),
    Route(
        method="DELETE",
        path="/volumes/{volume_name}",
        access=Access.OPERATE,
        permission="volumes:delete",
        handler=delete_by_path,
        parameters=(Parameter("force", Kind.BOOLEAN, "delete the volume even if containers use it"),),
        answer=Message,
        subject=_VOLUME,
    ),
    Route(
        method="POST",
        path="/volumes/create",
        access=Access.OPERATE,
        permission="volumes:create",
        handler=create,
        body=CreateBody,
        answer=VolumeChanged,
        status=201,
    ),
    Route(
        method="POST",
        path="/volumes/delete",
        access=Access.OPERATE,
        permission="volumes:delete",
        handler=delete,
        body=DeleteBody,
        answer=Message,
    ),
)
RESOURCE_TYPES = (VOLUME,)
