"""Applies commands for clones (isolated copies of a stack in another namespace) and restore tests.

A restore test verifies a stack's backup by restoring it into a temporary clone.
"""

from typing import Any

from msgspec.structs import replace

from consensus.apply import alert, preview, stack_restore, stack_state
from consensus.apply.draft import Draft
from consensus.commands import BeginRestoreTest, CreateClone, DeleteTestClone, EndRestoreTest, RequestRestoreTests
from consensus.log.feature_levels import GUARDED_BACKUPS, RESTIC_FORMAT
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup_policy import StackBackup
from consensus.model.clone import Clone, RestoreTestResult
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, not_found
from consensus.queries.backups.backup_checks import has_testable_backup
from consensus.queries.backups.clones import (
    is_leftover_test_clone,
    is_namespace_in_use,
    is_namespace_in_use_or_stopping,
)
from consensus.queries.backups.stack_backups import (
    explain_suspended_backups,
    get_stack_backup_state,
    is_covered_by_policy,
)
from consensus.queries.namespace_contents import has_contents
from consensus.store.tables import find_namespace, list_keys

_OCCUPYING_TABLES = frozenset({"apps", "jobs", "volumes", "tasks"})
_MAX_STEM_LENGTH = 45
_MAX_SKIPS = 14
_PASS_VALIDITY_S = 90 * 86400.0
"""How long a passed restore test stays valid. Within this time, a test in which the stack fails to start raises an
alert.

Clones are isolated, so a stack that has come to need the internet never passes again. Its alert must not last forever.
"""


def create(draft: Draft, command: CreateClone) -> AnyOutcome:
    name = command.row.namespace
    state = draft.state
    # A test needs a completely empty namespace, because everything in it is deleted when the test ends.
    has_more = has_contents(state, name) if command.row.is_test else list_keys(state, "pipelines", name)
    if is_namespace_in_use(state, name) or has_more or name in state.previews or state.is_restore_test_namespace(name):
        advice = f"; to replace that clone, first run `hivemind stack rm {name} --volumes`" * (name in state.clones)
        return conflict(f"target: namespace {name!r} is in use{advice}")
    draft.put(command.row)
    return Done()


def delete_emptied_clones(draft: Draft) -> None:
    """Delete the clones that are empty after a log entry, because it deleted their objects or ended their restore."""
    if not draft.state.clones:
        return
    deleted = (
        each for each in draft.written if each[0] in _OCCUPYING_TABLES and each[1] not in getattr(draft.state, each[0])
    )
    names = {find_namespace(draft.before, table, key) or "" for table, key in deleted}
    names.update(
        row.stack for table, key in draft.written if table == "restores" and (row := draft.before.restores.get(key))
    )
    for name in sorted(names):
        if (
            name in draft.state.clones
            and not draft.state.is_restore_test_namespace(name)
            and not is_namespace_in_use_or_stopping(draft.state, name)
        ):
            draft.delete(Clone, name)


def request_restore_tests(draft: Draft, command: RequestRestoreTests) -> AnyOutcome:
    if reason := explain_suspended_backups(draft.state):
        return conflict(reason)
    for stack in command.stacks:
        if not is_covered_by_policy(draft.state, stack):
            return not_found("stack", stack)
        if command.point is None and not has_testable_backup(draft.state, stack):
            return conflict(f"stack {stack!r} has no backup yet: run `hivemind backup run {stack}`")
        _update_restore_test_state(draft, stack, is_requested=True, wanted_point=command.point)
    return Done()


def begin_restore_test(draft: Draft, command: BeginRestoreTest) -> AnyOutcome:
    row = draft.state.stack_backups.get(command.stack)
    if row is None or row.tests.namespace:
        return conflict(f"stack {command.stack!r} has no backups, or is being tested")
    namespace = f"verify-{row.stack[:_MAX_STEM_LENGTH]}-{draft.generate_id()}"
    _update_restore_test_state(draft, row.stack, namespace=namespace, is_requested=False, wanted_point=None)
    return Done()


def end_restore_test(draft: Draft, command: EndRestoreTest) -> AnyOutcome:
    stack, result, kind = command.stack, command.result, AlertKind.RESTORE_TEST_FAILED
    tests = get_stack_backup_state(draft.state, stack).tests
    if not tests.namespace or tests.namespace != command.namespace:
        return conflict(f"this restore test of stack {stack!r} has already ended")
    passed_at_s = draft.time_s if result.status == "passed" else tests.passed_at_s
    _update_restore_test_state(
        draft, stack, namespace="", last=result, ended_at_s=draft.time_s, passed_at_s=passed_at_s
    )
    if draft.state.feature_level >= GUARDED_BACKUPS:
        _update_restore_test_state(draft, stack, skips=tests.skips + 1 if result.status == "skipped" else 0)
        _update_restore_test_state(
            draft, stack, total_bytes=result.total_bytes or tests.total_bytes, cursor=result.cursor or tests.cursor
        )
    if message := _describe_restore_test_alert(draft, get_stack_backup_state(draft.state, stack), result):
        alert.raise_alert_of_kind(draft, kind, stack, Severity.WARNING, f"stack-backup/{stack}", message)
    elif result.status != "skipped":
        alert.resolve_alert_of_kind(draft, kind, stack)
    return Done()


def _describe_restore_test_alert(draft: Draft, row: StackBackup, result: RestoreTestResult) -> str:
    stack, passed_at_s, now_s = row.stack, row.tests.passed_at_s, draft.time_s
    repeat = f"`hivemind backup verify {stack}` repeats the test"
    if result.status == "failed" and draft.state.feature_level >= RESTIC_FORMAT:
        return (
            f"the restore test of stack {stack} failed: {result.message}. `hivemind backup run {stack}` replaces"
            f" damaged data, and {repeat}"
        )
    if result.status == "failed":
        return (
            f"the restore test of stack {stack} failed: {result.message}. `hivemind backup run {stack}` uploads all"
            f" data again, and `hivemind backup verify {stack}` repeats the test"
        )
    if result.has_failed_start and passed_at_s is not None and now_s < passed_at_s + _PASS_VALIDITY_S:
        return (
            f"stack {stack} started in an earlier restore test, and no longer does: {result.message}. Check its data"
            f" with `hivemind stack clone {stack} check-{stack}`; {repeat}"
        )
    if row.tests.skips >= _MAX_SKIPS:
        return f"the last {row.tests.skips} restore tests of stack {stack} were skipped: {result.message}. {repeat}"
    return ""


def _update_restore_test_state(draft: Draft, stack: str, **changes: Any) -> None:
    row = get_stack_backup_state(draft.state, stack)
    draft.put(replace(row, tests=replace(row.tests, **changes)))


def delete_test_clone(draft: Draft, command: DeleteTestClone) -> AnyOutcome:
    name = command.namespace
    if name not in draft.state.clones or not is_leftover_test_clone(draft.state, draft.state.clones[name]):
        return conflict(f"namespace {name!r} is not that of a finished restore test")
    stack_restore.delete_stack_restores(draft, name)
    outcomes = list(preview.delete_objects(draft, name))
    refusals = [each for each in outcomes if isinstance(each, Refusal)]
    # Some objects can only be deleted once the containers have stopped.
    if refusals and len(refusals) == len(outcomes):
        return refusals[0]
    if not (is_namespace_in_use_or_stopping(draft.state, name) or has_contents(draft.state, name)):
        draft.delete(Clone, name)
    return Done()


def forget_cluster(draft: Draft) -> None:
    """After a cluster restore, end the original cluster's restore tests and delete their clones."""
    skipped = RestoreTestResult("skipped", "the cluster was restored from a backup")
    for stack, row in sorted(draft.state.stack_backups.items()):
        _update_restore_test_state(draft, stack, is_requested=False)
        if row.tests.namespace:
            end_restore_test(draft, EndRestoreTest(stack, row.tests.namespace, skipped))
    for name in sorted(filter(draft.state.is_restore_test_namespace, draft.state.clones)):
        # After a refusal, the new leader deletes the rest.
        delete_test_clone(draft, DeleteTestClone(name))
        stack_state.delete_stack_state(draft, name)
