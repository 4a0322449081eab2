"""Tests that the history invariants can fail: with each product guard disabled in turn, a history must fail."""

import pkgutil

import pytest

from tests.sim.cluster.histories.notation import parse_history
from tests.sim.cluster.histories.runner import run_history
from tests.sim.cluster.histories.test_histories import describe_violation

pytestmark = pytest.mark.soak


def return_none(*_, **__):
    return None


def return_empty(*_, **__):
    return ()


GUARDS = {
    "api.deploy_engine.plan.pauses:select_pauses_for_run": (
        lambda *_: frozenset(),
        "pause-holds",
        "1 plain git; set worker; settle; pause worker; settle; deploy webhook",
    ),
    "consensus.queries.operations.operation_claims:_list_migrations": (
        return_empty,
        "migration-keeps-database",
        "3 copies+; deploy; until migrating; move spare",
    ),
    "consensus.queries.operations.operation_conflicts:find_move_conflict": (
        return_none,
        "migration-keeps-database",
        "3 copies+; deploy; until migrating; drain data",
    ),
    "consensus.queries.nodes.drain:awaits_migration": (
        return_none,
        "one-migration",
        "3 plain+; deploy; until migrating; drain migration",
    ),
    "consensus.apply.task:restore_completion": (
        return_none,
        "migration-runs-once",
        "1 plain+; set stack-variable; settle; rollback",
    ),
    "api.deploy_engine.plan.stages:plan_first_stage": (return_none, "no-gap", "1 plain; deploy rename broken"),
    "api.deploy_engine.check.second_writers:check_writers": (
        return_empty,
        "one-writer",
        "1 plain; deploy rename rename-db",
    ),
    "consensus.apply.volume:used_by": (return_none, "data-stays", "1 plain; volume-rm; wait 5; restart"),
    "hivemind.orchestrator.stacks.stack_deploys:_may_roll_back": (
        return_none,
        "deploy-is-atomic",
        "1 plain; deploy broken db",
    ),
    "consensus.queries.operations.operation_conflicts:explain_backup_delay": (
        return_none,
        "backup-awaits-migration",
        "1 plain+; deploy; until migrating; backup",
    ),
    "consensus.queries.apps.dependencies:_is_migrated": (
        return_none,
        "site-recovers",
        "3 plain+; deploy slow-migration; until migrating; power-off web",
    ),
    "api.views.failure_steps:_Failure._has_newer_settings": (
        return_none,
        "advice-works",
        "1 plain git; deploy needy; advice",
    ),
    "api.views.stack_next_steps:choose_stack_steps": (return_empty, "advice-works", "1 plain; deploy broken; advice"),
    "api.views.stack_next_steps:explain_outage": (
        lambda *_: "",
        "result-is-true",
        "1 plain; stop; settle; set variable",
    ),
    "consensus.queries.volumes.host_path_homes:_find_pin": (
        return_none,
        "files-stay",
        "3 plain host-path; drain files; wait 10",
    ),
    "consensus.apply.host_path_home:_raise_alert": (
        return_none,
        "files-stay",
        "3 copies host-path; drain files; wait 10",
    ),
    "consensus.queries.backups.restores:list_running_tasks": (return_empty, "one-writer", "1 plain; restore"),
}
"""Each guard with its replacement, the invariant that this breaks, and a history that shows it."""


@pytest.mark.parametrize("guard", GUARDS)
def test_a_history_fails_without_the_guard(guard, monkeypatch):
    replacement, invariant, text = GUARDS[guard]
    history = parse_history(text)
    control = run_history(history, closes=False)
    assert control.record.violation is None, describe_violation(control)

    # Other modules have imported the function, so its code is replaced.
    monkeypatch.setattr(pkgutil.resolve_name(guard), "__code__", replacement.__code__)
    result = run_history(history, closes=False)
    assert result.record.violation is not None, describe_violation(result)
    assert result.record.violation.invariant == invariant, describe_violation(result)
