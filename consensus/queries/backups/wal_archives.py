"""Finds where a managed database archives its WAL, and checks that its options allow replication slots."""

from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSchedule
from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.database import DataFacts
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.postgres_options import forbids_replication_slots, parse_postgres_options
from consensus.queries.backups.stack_backups import archives_wal
from consensus.queries.volumes.databases import find_current_data_facts
from consensus.queries.volumes.volume_groups import get_desired_copy_count
from consensus.store.state import State


def list_base_backup_schedules(state: State, data: DataFacts) -> list[BackupSchedule]:
    """Return the backup schedules that make base backups rather than dumps. WAL cannot be replayed onto a dump."""
    return [each for each in state.list_backup_schedules(data.volume) if each.spec.dump is None]


def list_wal_archive_destinations(state: State, data: DataFacts) -> list[str]:
    """Return the WAL archive destinations: backup schedule keys, and POLICY_ARCHIVE for the backup repository."""
    names = [each.name for each in list_base_backup_schedules(state, data)]
    return [*names, POLICY_ARCHIVE] if archives_wal(state, data.volume) else names


def list_readable_wal_archives(state: State, data: DataFacts) -> list[str]:
    """Return the WAL archives that a restore can read.

    These are the keys of backup schedules, and POLICY_ARCHIVE for the backup repository. The repository is included
    even while no WAL is being sent to it.
    """
    names = [each.name for each in list_base_backup_schedules(state, data)]
    return names if state.backup_policy is None else [*names, POLICY_ARCHIVE]


def explain_replication_slot_conflict(state: State, spec: AppSpec) -> str:
    """Return an error if the spec's options would stop PostgreSQL from starting with its replication slots.

    Returns "" if there is no conflict.
    """
    database = state.databases.get(spec.name)
    data = None if database is None else find_current_data_facts(state, database)
    if data is None or not (
        get_desired_copy_count(state, data.volume) > 1 or list_wal_archive_destinations(state, data)
    ):
        return ""
    # A server that already runs with such an option has no slots.
    if _find_option_forbidding_slots(state.apps[spec.name].spec) or not (option := _find_option_forbidding_slots(spec)):
        return ""
    return (
        f"with {option}, PostgreSQL does not start while it has the replication slots of database"
        f" {strip_namespace(spec.name)}:"
        f" leave the option out, or first run `hivemind app update {format_for_command(spec.name, spec.namespace)}"
        " --database off`"
    )


def _find_option_forbidding_slots(spec: AppSpec) -> str:
    options = parse_postgres_options(word for part in (spec.entrypoint, spec.command, spec.args) for word in part or ())
    return next((f"{name}={value}" for name, value in options.items() if forbids_replication_slots(name, value)), "")
