"""API routes that resolve the bind mounts of a compose project, and store a user's decisions about their data."""

from __future__ import annotations

import shlex

from msgspec import Struct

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
from consensus.commands import AnyCommand, BindSource, CreateVolume, SeparateSource
from consensus.model.mount_source import (
    PathText,
    Separation,
    SourcePath,
    is_path_source,
    join_sub_paths,
    spell_path_source,
)
from consensus.model.namespace import Name, strip_namespace
from consensus.model.volume import Volume
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key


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
    from api.stacks.mounts.resolving import resolve_project_mounts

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
    await run_atomically(call, [], titles=[f"volume {body.volume}"] * len(commands), last=commands)
    home = join_sub_paths(body.volume, sub_path)
    return Response(Message(name=body.volume, message=f"From the next deploy on, {source} has the data in {home}"))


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
    message = f"{separation.source} of stack {separation.stack} may go on without the data in volume {name}"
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
