"""API routes that resolve the bind mounts of a compose project, and store a user's decisions about their data."""

import shlex

from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.batch import run_atomically
from api.dispatch.call import Call
from api.formats.compose.mounts.facts import ProjectFacts, ResolvedMounts
from api.http.errors import Conflict, InvalidRequest, NotFound
from api.http.responses import Message, Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.stacks import parse_stack_name
from api.views.stack import FOLDER_LABEL, LABEL
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.commands import AnyCommand, BindSource, CreateVolume, RecordSources, SeparateSource
from consensus.model.anonymous_volume import APP_LABEL
from consensus.model.app_spec import STACK_LABEL
from consensus.model.mount_source import (
    MountSource,
    PathText,
    Separation,
    SourcePath,
    is_path_source,
    join_sub_paths,
    make_host_path_origin,
    spell_path_source,
)
from consensus.model.namespace import Name, strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups.stack_backups import is_managed
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.tables import list_keys
from runtime.volumes.gateway import LIST_FILES, FileRequest
from runtime.volumes.results import PathMissing, PathRefused, VolumeNotHere, VolumeUnreachable
lazy from api.stacks.mounts.resolving import resolve_project_mounts


class BindSourceBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to give a source of a stack's files the data in one of the stack's volumes.

    Attributes:
        source: the source as in the compose file: a path such as ``./data``, or the key of a named volume.
        sub_path: the path within the volume.
        create: whether to create the volume if it is missing. The next deploy fills it.
    """

    source: SourcePath
    volume: Name
    sub_path: PathText = ""
    create: bool = False


class SeparateSourceBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to let a source go on without a volume's data.

    Attributes:
        source: the source as in the compose file: a path such as ``./data``, or the key of a named volume.
        stack: the stack that mounts the source. Defaults to the volume's.
    """

    source: SourcePath
    stack: Name | None = None


async def resolve_mounts(call: Call) -> Response:
    """Resolve the bind mounts of a Compose project to the volumes that hold their data. Nothing is changed.

    The response is 409, with `next_steps`, if a deploy would strand or split written data.
    """
    body = await call.decode_body(ProjectFacts)
    stack = parse_stack_name(call.path["stack_name"])
    call.identity.authorise_in_namespace(VIEW_ENV, stack)
    return Response(await resolve_project_mounts(call, stack, body))


async def bind_source(call: Call) -> Response:
    """Give a source of a stack's files the data in a volume, from the next deploy on. No data is moved."""
    body = await call.decode_body(BindSourceBody)
    stack, source = parse_stack_name(call.path["stack_name"]), _normalise_source(body.source)
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "volumes:update"), stack)
    sub_path = spell_path_source(body.sub_path).removeprefix("./")
    sub_path = "" if sub_path == "." else sub_path
    if sub_path and (sub_path.split("/")[0] in ("", "..") or not is_path_source(source)):
        raise InvalidRequest(
            f"sub_path: expected a path inside the volume, and none for a named volume, got {body.sub_path[:80]!r}"
        )
    key = find_or_make_row_key(make_namespace_lookup(call.state, "volumes"), stack, body.volume)
    commands: list[AnyCommand] = [BindSource(key, source, sub_path)]
    if key not in call.state.volumes:
        if not body.create:
            raise NotFound(f"there is no volume {body.volume!r} in stack {stack!r}")
        call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "volumes:create"), stack)
        labels = {LABEL: stack, FOLDER_LABEL: "true"}
        commands.insert(
            0, CreateVolume(Volume(name=body.volume, namespace=stack, labels=labels, created_at_s=call.now_s))
        )
    volume = call.state.volumes.get(key)
    if source.startswith("/"):
        commands += _plan_host_path_origin(
            call, stack, body.volume, volume, MountSource(path=source, sub_path=sub_path)
        )
    note = await _describe_missing_path(call, volume, sub_path)
    await run_atomically(call, [], titles=[f"volume {body.volume}"] * len(commands), last=commands)
    message = f"From the next deploy on, {source} stands for volume {join_sub_paths(body.volume, sub_path)}{note}"
    can_share = volume is not None and volume.type == "local" and not is_managed(call.state, key)
    if source.startswith("/") and can_share and not sub_path:
        message += f". To move the files to that host path, run `hivemind volume share {body.volume} -n {stack}`"
    return Response(Message(name=body.volume, message=message))


def _plan_host_path_origin(
    call: Call, stack: str, name: str, volume: Volume | None, source: MountSource
) -> list[AnyCommand]:
    """Record where a bound host path is, so that other stacks are refused its old files until it is shared."""
    if volume is not None and volume.type == "hostpath":
        if (live_path := join_sub_paths(volume.path or "", source.sub_path)) != source.path:
            raise Conflict(f"source: volume {name} is a folder of a node: mount {live_path}, or move that folder")
        return []
    node = call.state.nodes.get((volume and volume.node_id) or call.deps.cluster.node_id)
    if node is None or not node.machine:
        return []
    origin = make_host_path_origin(node.machine, source.path, is_unprivileged=not call.author.may_grant_node_access)
    return [RecordSources(stack, {name: (replace(source, is_written=True, is_chosen=True, origins=(origin,)),)})]


async def _describe_missing_path(call: Call, volume: Volume | None, sub_path: str) -> str:
    """Return a note if the volume lacks the path. That is no error, since a mount may start with a new subfolder."""
    if not sub_path or volume is None or volume.type != "local" or volume.node_id is None:
        return ""
    try:
        await call.deps.nodes.call(volume.node_id, LIST_FILES, FileRequest(volume.name, f"/{sub_path}"))
    except PathMissing, VolumeNotHere:
        return ". That path does not exist in the volume, so it starts without written data"
    except VolumeUnreachable:
        return ". The volume's node does not respond, so that path was not checked"
    except PathRefused:
        pass  # It is a file.
    return ""


async def separate_source(call: Call) -> Response:
    """Let a source go on without a volume's data, although a deploy would otherwise be refused. No data is deleted."""
    volume = call.require_row_named_in_path(call.state.volumes, "volume_name", "volume")
    body = await call.decode_body(SeparateSourceBody)
    separation = Separation(body.stack or volume.namespace, _normalise_source(body.source))
    own = (each.path for each in volume.sources or () if not (each.is_former or each.is_chosen))
    # A folder that is used in place can be left for a copy of it.
    if separation.stack == volume.namespace and separation.source in own and volume.type != "hostpath":
        command = f"hivemind volume bind NEW_NAME {shlex.quote(separation.source)} -n {volume.namespace} --create"
        raise Conflict(f"source: this volume is the home of {separation.source}. To give it new data, run `{command}`")
    await call.propose(SeparateSource(volume.name, separation), about=("volumes", volume.name))
    name = strip_namespace(volume.name)
    is_of_app = body.stack is None and APP_LABEL in volume.labels and STACK_LABEL not in volume.labels
    owner = f"app {volume.labels[APP_LABEL]}" if is_of_app else f"stack {separation.stack}"
    message = f"{separation.source} of {owner} may go on without the data in volume {name}"
    # A first deploy may have been refused, so the stack need not exist.
    if not any(list_keys(call.state, table, separation.stack) for table in ("apps", "jobs", "volumes")):
        message += f". There is no stack {separation.stack} yet, so this applies from its first deploy on"
    return Response(Message(name=name, message=message))


def _normalise_source(source: str) -> str:
    return spell_path_source(source) if is_path_source(source) or "/" in source else source.lower()


ROUTES = (
    Route(
        method="POST",
        path="/stacks/{stack_name}/mounts",
        access=Access.SELF,
        handler=resolve_mounts,
        body=ProjectFacts,
        answer=ResolvedMounts,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/sources",
        access=Access.SELF,
        handler=bind_source,
        body=BindSourceBody,
        answer=Message,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/separations",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=separate_source,
        body=SeparateSourceBody,
        answer=Message,
        subject=RouteTargetRow("volumes", "volume_name"),
    ),
)
