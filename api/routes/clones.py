"""API routes that build on stack restores: rollbacks with data, clones, and restore tests."""

from typing import Annotated

from msgspec import Meta, Struct

from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest
from api.http.responses import Response
from api.resources.route import Route
from api.routes.backups import list_permitted_stacks
from api.routes.restores import (
    PointChoice,
    RestoreStarted,
    make_restore_response,
    parse_stack_name_from_path,
    validate_point_selector,
)
from api.routes.stacks import require_visible_stack_apps
from consensus.authorization.access import Access
from consensus.commands import CreateClone, RequestRestoreTests
from consensus.model.clone import Clone
from consensus.model.namespace import DEFAULT, Name, strip_namespace
from consensus.queries.backups.backup_checks import has_testable_backup
from consensus.queries.backups.stack_backups import explain_suspended_backups
from consensus.store.state import State
from consensus.store.tables import list_keys
lazy from api.restores.cloning import prepare_clone
lazy from api.restores.data_rollback import prepare_data_rollback, prepare_rollback_from_backup
lazy from api.restores.submission import admit_and_commit_restore, authorise_restore


class DataRollbackBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The target of a rollback with data. Defaults to the state before the last deploy. The body is optional.

    Attributes:
        to: the number of the deploy whose code and data to restore.
        point: the ID or time of a recovery point to use instead.
        partial: whether to restore the deploy's snapshots even if some volumes have none, instead of using a backup.
        dry_run: whether to only check the rollback, and report what it would change.
    """

    to: Annotated[int, Meta(ge=1, le=2**53)] | None = None
    point: PointChoice | None = None
    partial: bool = False
    dry_run: bool = False


class StackCloneBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to clone a stack.

    Attributes:
        target: the namespace of the clone, which must be unused.
        point: the ID or time of a recovery point. Defaults to the newest, or to the live data if the stack has no
            backup.
        allow_outbound: whether the clone's containers may reach the internet, the nodes and published ports.
        dry_run: whether to only check the clone, and report what it would create.
    """

    target: Name
    point: PointChoice | None = None
    allow_outbound: bool = False
    dry_run: bool = False


class BackupVerifyBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The backups to test. The body is optional.

    Attributes:
        stacks: the stacks to test. Defaults to all your stacks that have a backup.
        point: the ID or time of a recovery point. Defaults to the newest.
    """

    stacks: list[Name] = []
    point: PointChoice | None = None


class RequestedRestoreTests(Struct, frozen=True):
    """The stacks whose restore tests were queued. The result appears in `restore_test` of each backup status."""

    stacks: list[str]


async def roll_back_stack_data(call: Call) -> Response:
    """Roll back a deploy together with its data migration.

    Later writes are removed, but retained so that the rollback can be undone.
    """
    require_visible_stack_apps(call)
    stack = parse_stack_name_from_path(call)
    authorise_restore(call, stack)
    body = await call.decode_body(DataRollbackBody) if await call.has_body() else DataRollbackBody()
    validate_point_selector(body.point)
    if body.point is None:
        row = await prepare_data_rollback(call, stack, body.to, is_partial=body.partial)
    elif body.to is not None or body.partial:
        raise InvalidRequest("point: expected none with `to` or `partial`")
    else:
        row = await prepare_rollback_from_backup(call, stack, body.point)
    return make_restore_response(call, *await admit_and_commit_restore(call, row, dry_run=body.dry_run))


def _reject_leftover_volumes(state: State, target: str) -> None:
    """Raise Conflict if the namespace has only volumes, which `stack rm` might not find."""
    volumes = list_keys(state, "volumes", target)
    if volumes and not any(list_keys(state, table, target) for table in ("apps", "jobs")):
        names = " ".join(sorted(map(strip_namespace, volumes)))
        raise Conflict(
            f"target: namespace {target!r} is in use, because it still has volumes; choose another name, or delete them"
            f" and their data with `hivemind volume rm {names} -n {target}`"
        )


async def clone_stack(call: Call) -> Response:
    """Clone a stack, with its secrets and data, into an isolated namespace.

    The response describes the restore that creates the new stack.
    """
    stack = parse_stack_name_from_path(call)
    body = await call.decode_body(StackCloneBody)
    validate_point_selector(body.point)
    if body.target in (stack, DEFAULT):
        raise InvalidRequest(f"target: expected a new namespace, got {body.target!r}")
    authorise_restore(call, stack)
    authorise_restore(call, body.target)
    _reject_leftover_volumes(call.state, body.target)
    clone = Clone(namespace=body.target, source=stack, outbound=body.allow_outbound)
    row = await prepare_clone(call, clone, body.point)
    return make_restore_response(
        call, *await admit_and_commit_restore(call, row, [CreateClone(clone)], dry_run=body.dry_run)
    )


async def verify_backups(call: Call) -> Response:
    """Test backups now.

    Each stack is restored as an isolated clone, started, checked and deleted.
    """
    body = await call.decode_body(BackupVerifyBody) if await call.has_body() else BackupVerifyBody()
    validate_point_selector(body.point)
    state = call.state
    stacks = sorted(set(body.stacks)) or [
        each for each in list_permitted_stacks(call) if has_testable_backup(state, each)
    ]
    if not stacks:
        raise Conflict(explain_suspended_backups(state) or "no stack has a backup yet: run `hivemind backup run`")
    await call.propose(RequestRestoreTests(tuple(stacks), body.point))
    return Response(RequestedRestoreTests(stacks), status=202)


ROUTES = (
    Route(
        method="POST",
        path="/stacks/{stack_name}/rollback-data",
        access=Access.SELF,
        handler=roll_back_stack_data,
        body=DataRollbackBody,
        answer=RestoreStarted,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/clone",
        access=Access.SELF,
        handler=clone_stack,
        body=StackCloneBody,
        answer=RestoreStarted,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/backups/verify",
        access=Access.OPERATE,
        permission="backups:create",
        handler=verify_backups,
        body=BackupVerifyBody,
        answer=RequestedRestoreTests,
        status=202,
    ),
)
