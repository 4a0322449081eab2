"""Gives API handlers access to the backup repository."""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from api.deps import Deps
from api.dispatch.call import Call
from api.http.errors import Conflict
from consensus.model.recovery_point import RepositoryAccess
from consensus.queries.backups.stack_backups import explain_suspended_backups, get_stack_backup_state
from runtime.backups.integrity_checks import CHECK_BACKUPS, REQUEST_WAIT_S
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_opener import RepositoryOpener
from runtime.container_access import GatewayError
from runtime.stores.retries import limit_retries_to_seconds
from runtime.stores.store import StoreError


def _make_repositories(deps: Deps) -> RepositoryOpener:
    return RepositoryOpener(lambda: deps.replica.state, deps.unseal, deps.urls, deps.backup_cache)


@contextmanager
def use_repository(call: Call, access: RepositoryAccess | None = None) -> Iterator[Repository]:
    """Yield a backup repository, by default that of the backup policy.

    Store errors are raised as `Conflict`, because the store has already retried.
    """
    try:
        with limit_retries_to_seconds():
            yield call.services.get_or_create_singleton(_make_repositories).open(access)
    except StoreError as error:
        raise Conflict(str(error)) from error


async def request_backup_check(call: Call, stacks: list[str]) -> list[str]:
    """Ask the leader to check the stacks' backups. Return a warning if `call.state` lacks the latest results."""
    stacks = [each for each in stacks if get_stack_backup_state(call.state, each).last is not None]
    problem = (
        (explain_suspended_backups(call.state) or await _ask_leader_to_check_backups(call, stacks)) if stacks else ""
    )
    return [f"the backup status has the last known results, because {problem}"] if problem else []


async def _ask_leader_to_check_backups(call: Call, stacks: list[str]) -> str:
    if (leader := call.deps.cluster.leader_id) is None:
        return "the cluster has no leader"
    try:
        progress = await call.deps.nodes.call(leader, CHECK_BACKUPS, stacks)
    except GatewayError as error:
        return f"the leader is unreachable or not upgraded yet: {error}"
    with trio.move_on_after(REQUEST_WAIT_S):
        await call.deps.replica.watch.wait_until(lambda: call.deps.replica.index >= progress.index)
        return progress.problem
    return "this node is behind the leader"
