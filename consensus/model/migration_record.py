"""The record of which versions of a migration have started on some data.

A rollback restores old code, but not old data. Tools such as Alembic and Flyway fail on a schema that is newer than
their own, so the old migration must not run again. Each volume therefore stores the versions that have reached it, in
order, and the record goes wherever the data goes: into snapshots, retained copies, backups and clones. The records of
databases outside the stack's volumes are stored with the stack.

Versions are digests, so that they mean the same in a clone and in another cluster. Invariant: a failed deploy of
old code never makes that code count as the newest.
"""

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

ANY_DATABASE = "*"
"""Matches every database. It is recorded if the migration's database is not known."""
MAX_VERSIONS = 100
"""The number of versions in a record. A stack's history keeps far fewer deploys to roll back to."""


class MigrationVersion(Struct, frozen=True):
    """The code of a migration: digests of its image, of its mounted config files, and of its command."""

    image: str
    files: str
    command: str


UNKNOWN_VERSION = MigrationVersion("", "", "")
"""Stands for a newer version that ran before records were kept."""


class RecordedVersion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A version in a record.

    Attributes:
        at_s: when the version, or the first newer one, started on the data. Only point-in-time recovery reads it.
        has_succeeded: whether the version has exited with 0 on the data.
    """

    version: MigrationVersion
    at_s: float = 0.0
    has_succeeded: bool = False


class MigrationRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The versions of one migration that a database has seen.

    Attributes:
        migration: the name of the service or job, without its namespace.
        database: see `MigrationTarget`.
        versions: oldest first. The last is the newest that has started.
    """

    migration: str
    database: str = ""
    versions: tuple[RecordedVersion, ...] = ()

    def is_for(self, database: str) -> bool:
        return self.database == database or ANY_DATABASE in (self.database, database)

    def supersedes(self, version: MigrationVersion) -> bool:
        """Return whether a newer version has started, and the work of `version` is done."""
        return self.has_done(version) and self._find_position(version) != len(self.versions) - 1

    def has_done(self, version: MigrationVersion) -> bool:
        """Return whether `version` or a newer one has succeeded. Until then the schema may not exist at all."""
        index = self._find_position(version)
        return index is not None and any(each.has_succeeded for each in self.versions[index:])

    def with_start(self, versions: Iterable[MigrationVersion], at_s: float) -> MigrationRecord:
        """Return the record with those of `versions` that it lacks, which are newer than all others."""
        known = {each.version for each in self.versions}
        new = (RecordedVersion(version=each, at_s=at_s) for each in dict.fromkeys(versions) if each not in known)
        return replace(self, versions=(*self.versions, *new)[-MAX_VERSIONS:])

    def with_oldest(self, version: MigrationVersion) -> MigrationRecord:
        """Return the record with `version` before all others, unless it has that version already."""
        is_known = any(each.version == version for each in self.versions)
        return self if is_known else replace(self, versions=(RecordedVersion(version=version), *self.versions))

    def with_success(self, version: MigrationVersion) -> MigrationRecord:
        versions = (replace(each, has_succeeded=True) if each.version == version else each for each in self.versions)
        return replace(self, versions=tuple(versions)).with_chosen_command(version)

    def with_chosen_command(self, version: MigrationVersion) -> MigrationRecord:
        """Return the record with `version` as the newest, if only its command differs from the newest.

        A command can return to an earlier value without being older code, as `chown $UID` does.
        """
        if not self.versions or replace(self.versions[-1].version, command=version.command) != version:
            return self
        return replace(self, versions=tuple(sorted(self.versions, key=lambda each: each.version == version)))

    def _find_position(self, version: MigrationVersion) -> int | None:
        """Return the index of the closest match. An old image stays old if a setting changes its command or files."""
        matches = [
            (each.version == version, each.version.files == version.files, index)
            for index, each in enumerate(self.versions)
            if each.version.image == version.image
        ]
        return max(matches)[-1] if matches else None


MigrationRecords = tuple[MigrationRecord, ...]


class MigrationTarget(Struct, frozen=True, order=True):
    """A database that a migration can reach.

    Attributes:
        volume: the key of the volume that holds the data; "" if the stack has no such volume.
        database: a digest of the database's name. Without a volume, it also covers the server's address, and is "" if
            the migration names no database.
    """

    volume: str
    database: str


class MigrationRun(Struct, frozen=True, kw_only=True):
    """What a migration's task adds to the records when it starts."""

    version: MigrationVersion
    targets: tuple[MigrationTarget, ...]


def rewind_records(records: MigrationRecords, at_s: float) -> MigrationRecords:
    """Return the records for the data as it was at `at_s`."""
    cut = (replace(each, versions=tuple(one for one in each.versions if one.at_s <= at_s)) for each in records)
    return tuple(each for each in cut if each.versions)
