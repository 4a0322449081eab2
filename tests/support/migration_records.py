"""Builds migration records without running a migration."""

from consensus.model.migration_record import MigrationRecord, MigrationRecords, MigrationVersion, RecordedVersion


def make_records(*times_s: float) -> MigrationRecords:
    """Return the record of a migration that has succeeded in a new version at each of these times."""
    versions = (
        RecordedVersion(version=MigrationVersion(str(at_s), "", ""), at_s=at_s, has_succeeded=True) for at_s in times_s
    )
    return (MigrationRecord(migration="migrate", versions=tuple(versions)),)
