"""Faults of the product that histories find, and how to tell each from a new fault.

Each example is a strict expected failure. When you fix a fault, move its examples to `REGRESSIONS` in
`test_histories.py`, and delete it here, so that random histories report it if it returns.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tests.sim.cluster.histories.record import Effect, Operation, Record, Violation

_RECENT_S = 10.0
_INTERRUPTED = ("migration-finishes", "one-migration", "migration-keeps-database")


@dataclass(frozen=True)
class KnownFault:
    """A violation is this fault if it breaks one of `invariants`, and `matches` finds the cause in its history."""

    name: str
    cause: str
    invariants: Sequence[str]
    matches: Callable[[Record, Violation], bool]
    examples: Sequence[str]


KNOWN_FAULTS: list[KnownFault] = []
_Matcher = Callable[[Record, Violation], bool]


def find_known_fault(record: Record) -> KnownFault | None:
    violation = record.violation
    assert violation is not None
    candidates = (each for each in KNOWN_FAULTS if violation.invariant in each.invariants)
    return next((each for each in candidates if each.matches(record, violation)), None)


def _known(name: str, invariants: Sequence[str], *examples: str) -> Callable[[_Matcher], _Matcher]:
    """The docstring of the decorated function is the cause."""

    def register(matches: _Matcher) -> _Matcher:
        KNOWN_FAULTS.append(KnownFault(name, matches.__doc__ or "", invariants, matches, examples))
        return matches

    return register


def _list_named(record: Record, names: Sequence[str], since_s: float = 0.0) -> list[Operation]:
    named = (each for each in record.operations if each.name in names and each.status != "refused")
    return [each for each in named if each.ended_s >= since_s]


def _find_deploy(record: Record, violation: Violation) -> Operation:
    """Return the deploy that has submitted the version of the violation's container."""
    assert violation.container is not None
    return next(each for each in _list_named(record, ["deploy"]) if each.version == violation.container.version)


@_known(
    "rollback-keeps-migration", ["no-rejected-migration"], "1 plain+; deploy bad-migration; settle; backup; restore"
)
def _keeps_rejected_migration(record: Record, violation: Violation) -> bool:
    """A rollback leaves the rejected migration in the stored stack, so whatever reruns one-shots runs it."""
    deploy = _find_deploy(record, violation)
    is_rejected = deploy.status == "rolled_back" or _list_named(record, ["rollback", "cancel"], deploy.began_s)
    reruns = Effect.RESTORES | Effect.STARTS | Effect.CHANGES_SECRET
    return bool(is_rejected and record.list_operations(reruns, deploy.began_s))


@_known(
    "rollback-kills-migration",
    [*_INTERRUPTED, "migration-runs-once"],
    "1 plain+; deploy; until migrating; rollback",
)
def _rolls_back_under_migration(record: Record, violation: Violation) -> bool:
    """A manual rollback does not wait for the migration of the deploy that it interrupts, and reruns the old one."""
    rollbacks = _list_named(record, ["rollback"], violation.at_s - _RECENT_S)
    return any(len(record.list_operations(Effect.DEPLOYS, each.began_s, each.began_s)) > 1 for each in rollbacks)


@_known(
    "first-migration-is-unprotected",
    _INTERRUPTED,
    "1 plain; deploy migration; until migrating; cancel",
    "1 plain; deploy migration; until migrating; deploy",
)
def _aborts_first_migration(record: Record, violation: Violation) -> bool:
    """A new migration counts as one only through the rollout of `web`, which a cancel or a newer deploy aborts."""
    deploy = _find_deploy(record, violation)
    old = [each for each in record.containers if each.role == "web" and each.started_s < deploy.began_s]
    is_new = bool(old) and not record.projects[old[-1].version].migration_s
    later = [each for each in _list_named(record, ["cancel", "deploy", "redeploy"]) if each.began_s > deploy.began_s]
    return is_new and bool(later)


@_known(
    "lost-replica-awaits-migration",
    ["site-recovers"],
    "3 plain+; deploy slow-migration; until migrating; power-off web",
)
def _awaits_newer_migration(record: Record, violation: Violation) -> bool:
    """Nothing records that the old version's migration has completed, so its lost replica waits for the new one."""
    lost = {each.node for each in record.list_operations(Effect.LOSES_NODE, violation.since_s)}
    running = {each.role for each in violation.running if each.role != "web" or each.node not in lost}
    return bool(lost) and running == {"db", "migrate"}


@_known(
    "undo-installs-half-deploy",
    ["one-version", "status-is-true", "site-recovers", "operation-ends", "can-be-restored"],
    "1 plain; deploy migration secret; until migrating; restore; settle; undo",
)
def _undoes_to_half_deploy(record: Record, violation: Violation) -> bool:
    """A restore saves the momentary specs of the deploy that it aborts, and its undo installs them."""
    aborted = [each for each in record.operations if each.is_aborted_by_restore]
    return bool(aborted) and any(each.is_applied for each in _list_named(record, ["undo"], aborted[0].ended_s))


@_known(
    "secret-reruns-migration",
    ["migration-runs-once", *_INTERRUPTED],
    "1 plain+; secret-update; wait 10",
)
def _reruns_for_secret(record: Record, violation: Violation) -> bool:
    """A new version of a secret updates all that mount it, without regard to their running or completed migration."""
    old = record.projects[_find_deploy(record, violation).version or 0]
    deploys = record.list_operations(Effect.DEPLOYS, violation.at_s)
    coming = [record.projects[each.version] for each in deploys if each.version]
    # A deploy deletes a migration only at its end.
    is_by_deploy = any(not each.migration_s and each.password != old.password for each in coming)
    return is_by_deploy or bool(record.list_operations(Effect.CHANGES_SECRET, violation.since_s - _RECENT_S))


@_known(
    "rollback-leaves-migration-pending",
    ["no-rejected-migration"],
    "1 plain+; cordon data; deploy; settle; activate data; wait 3",
)
def _starts_pending_migration(record: Record, violation: Violation) -> bool:
    """A rollback leaves a migration that has not started in the stored stack, and it starts as soon as it can."""
    assert violation.container is not None
    runs = [each for each in record.containers if (each.role, each.version) == ("migrate", violation.container.version)]
    return _find_deploy(record, violation).status in ("rolled_back", "rolling_back") and len(runs) == 1


def _find_superseding(record: Record, violation: Violation) -> Operation | None:
    """Return the deploy in progress, if it has interrupted another."""
    deploys = record.list_operations(Effect.DEPLOYS)
    open_deploys = [each for each in deploys if each.is_open and each.name != "rollback"]
    if open_deploys and len(record.list_operations(Effect.DEPLOYS, open_deploys[-1].began_s)) > 1:
        return open_deploys[-1]
    return None


@_known("abort-reruns-old-migration", ["migration-runs-once"], "1 plain+; deploy db; deploy")
def _reruns_old_migration(record: Record, violation: Violation) -> bool:
    """A newer deploy or a cancel aborts the update of a migration that has not started, which starts the old one."""
    is_cancelled = _list_named(record, ["cancel"], violation.at_s - _RECENT_S)
    is_aborted = is_cancelled or _find_superseding(record, violation)
    return bool(is_aborted) and not _find_deploy(record, violation).is_open


@_known(
    "abort-stops-database",
    ["migration-keeps-database"],
    "1 plain+; deploy db; until migrating; deploy db",
)
def _rolls_database_back(record: Record, violation: Violation) -> bool:
    """A newer deploy or a cancel aborts the update of the database at once, although a migration uses it."""
    deploy = _find_deploy(record, violation)
    is_aborted = _list_named(record, ["cancel"], deploy.began_s) or _find_superseding(record, violation)
    databases = [each for each in record.containers if each.role == "db"]
    return bool(is_aborted) and databases[-1].started_s > deploy.began_s
