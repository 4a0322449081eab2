"""A migration is not killed, cut off from its database, doubled, or run from a rejected or old version."""

from tests.sim.cluster.histories.project import STACK
from tests.sim.cluster.histories.record import Container, Effect, Operation, Record
from tests.sim.cluster.histories.saved import FLAVOR, KEY
from tests.sim.cluster.histories.versions import list_possible_versions

_INTERRUPTS = Effect.STOPS | Effect.RESTORES | Effect.LOSES_NODE
_COMMAND_DELAY_S = 5.0
"""Containers stop a little after the response to their command."""


def check_start(record: Record, migration: Container) -> None:
    now_s = migration.started_s
    for other in record.list_running("migrate"):
        if other is not migration and not _is_lost(record, other):
            message = f"{migration} starts while {other} runs"
            record.fail("one-migration", message)
    runs = [each for each in record.containers if (each.role, each.namespace) == ("migrate", migration.namespace)]
    earlier = [each for each in runs if each.version == migration.version and each is not migration]
    versions = list_possible_versions(record, now_s)
    if migration.version not in versions and not (earlier and _is_awaited(record, earlier[-1], migration)):
        message = f"{migration} runs, although the stack has version {sorted(versions)}"
        record.fail("no-rejected-migration", message)
    if earlier and not _is_requested_again(record, earlier[-1]):
        message = f"{migration} runs again without a request"
        record.fail("migration-runs-once", message)


def check_old_code(record: Record, migration: Container, schema: int) -> None:
    """Check a migration that has found a newer schema: only a deploy of its files may run it."""
    deploys = record.list_operations(Effect.DEPLOYS, migration.started_s - _COMMAND_DELAY_S)
    if not any(
        each.reads_files and each.name != "git-rollback" and each.version in (None, migration.version)
        for each in deploys
    ):
        record.fail("no-old-migration", f"{migration} runs on the schema of version {schema}")


def check_stop(record: Record, container: Container) -> None:
    """Check a container that the cluster stops."""
    for migration in [container] if container.role == "migrate" else record.list_running("migrate"):
        if record.list_operations(_INTERRUPTS, migration.started_s - _COMMAND_DELAY_S):
            continue
        if container is migration:
            record.fail("migration-finishes", f"{migration} is killed")
        elif container.role == "db":
            message = f"{container} is stopped under {migration}"
            record.fail("migration-keeps-database", message)


def check_backup(record: Record, backup: Operation) -> None:
    """Check a backup that has just succeeded: it must not pair a deploy's half-migrated data with any code."""
    is_deploying = any(each.is_open for each in record.list_operations(Effect.DEPLOYS, until_s=backup.began_s))
    for migration in record.list_running("migrate"):
        if is_deploying and migration.started_s < backup.began_s:
            message = f"{backup} has succeeded during {migration}"
            record.fail("backup-awaits-migration", message)


def has_lost_database(record: Record) -> bool:
    """Return whether the newest migration has failed after a fault had ended its database."""
    runs = [each for each in record.containers if each.namespace == STACK]
    last = next((each for each in reversed(runs) if each.role == "migrate"), None)
    if last is None or not last.exit_code:
        return False
    hit = {each.node for each in record.list_operations(Effect.LOSES_NODE, last.started_s, last.ended_s)}
    return any(db.role == "db" and db.node in hit and last.started_s <= db.ended_s <= last.ended_s for db in runs)


def _is_awaited(record: Record, last: Container, migration: Container) -> bool:
    """Return whether a migration resumes on its node after a fault, while the next deploy still waits for its end."""
    is_resumed = last.exit_code is None and last.node == migration.node and _is_lost(record, last)
    return is_resumed and any(each.status == "queued" for each in record.list_operations(Effect.DEPLOYS))


def _is_lost(record: Record, migration: Container) -> bool:
    return any(each.node == migration.node for each in record.list_operations(Effect.LOSES_NODE, migration.started_s))


def _changes_variables(deploy: Operation) -> bool:
    """Return whether a deploy changes a setting that the migration gets as a variable."""
    return deploy.change is not None and (deploy.change.key.kind == "database" or deploy.change.key in (FLAVOR, KEY))


def _is_requested_again(record: Record, last: Container) -> bool:
    """A rollback does not count: the manual says that the old version does not run again."""
    since_s = last.started_s - _COMMAND_DELAY_S
    if last.exit_code is None and record.list_operations(Effect.LOSES_NODE, last.started_s, last.ended_s):
        return True
    if record.list_operations(Effect.STARTS | Effect.RESTORES, since_s):
        return True
    deploys = [each for each in record.list_operations(Effect.DEPLOYS) if each.began_s > last.started_s]
    # One of the changes around its start has run it, and the others were queued behind it.
    overlapping = record.list_operations(Effect.DEPLOYS, since_s, last.started_s)
    if any(map(_changes_variables, deploys)) or sum(map(_changes_variables, overlapping)) > 1:
        return True
    return any(
        (each.name in ("redeploy", "undo-change") or each.reads_files) and each.version in (None, last.version)
        for each in deploys
    )
