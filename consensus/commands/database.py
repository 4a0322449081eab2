"""Raft commands for managed databases: restores, major upgrades and WAL streaming (`consensus.model.database`)."""

from consensus.commands.base import Command
from consensus.model.database import DataFacts, ServerImage
from consensus.model.migration_record import MigrationRecords

# -- from users


class RestoreDatabase(Command, frozen=True, kw_only=True):
    """Make the volume copy `engine_name` the database's live data, and restart the app.

    The current data is kept for undo.

    Attributes:
        cause: the reason for the restore, which is stored with the old data (see `Undo`).
        image: the image that the app needs for that data, if its current image cannot open it.
        migrations: the migration records of that data.
    """

    app: str
    volume: str
    node_id: str
    engine_name: str
    cause: str
    image: ServerImage | None = None
    migrations: MigrationRecords = ()


class BeginMajorUpgrade(Command, frozen=True):
    """Start a major version upgrade. With `is_trial`, the volume's node only checks whether it would work."""

    app: str
    to: ServerImage
    is_trial: bool = False


class AbortMajorUpgrade(Command, frozen=True):
    """Abort an upgrade, keeping the old data and image, at a user's request or because it failed with `problem`."""

    app: str
    upgrade: str
    problem: str


# -- from the volume's node


class ReportDatabase(Command, frozen=True):
    app: str
    node_id: str
    data: DataFacts


class ForgetDatabase(Command, frozen=True):
    """Delete an app's database record, once neither its spec nor its data has the managed-database settings."""

    app: str


class OpenWalStream(Command, frozen=True):
    """Point the stream of the database's write-ahead log (WAL) at the mirror on `node_id`.

    This replaces the previous stream. An empty `node_id` stops streaming.

    Only after this command may the database server commit without waiting for the previous mirror. The command is
    therefore rejected once `writer`, the server's node, counts as lost.
    """

    app: str
    writer: str
    node_id: str = ""


class ConfirmWalStream(Command, frozen=True):
    app: str
    stream: str


class UnconfirmWalStream(Command, frozen=True):
    """Mark the WAL stream as unconfirmed, so that no failover relies on it.

    The stream continues, but `writer`, the server's node, can no longer observe the server.
    """

    app: str
    writer: str


class ReportArchives(Command, frozen=True):
    """Record which of a database's WAL archives are lagging (`Database.late_archives`)."""

    app: str
    late: dict[str, float]


class PassUpgradeCheck(Command, frozen=True):
    """Record that the pre-upgrade check passed. Unless it was a trial, the app then stops for the conversion."""

    app: str
    upgrade: str
    message: str
    warnings: tuple[str, ...] = ()


class FinishMajorUpgrade(Command, frozen=True, kw_only=True):
    """Record that the volume copy `engine_name` holds the data converted to the new major version.

    The data comes from the live copy `source`.

    `mount_path` is where the volume is mounted. If `control_digest` is set (see `PostUpgradeStartInfo`) and the app is
    running, the upgrade stays in the state `starting` until `CompleteMajorUpgrade`.
    """

    app: str
    upgrade: str
    node_id: str
    source: str
    engine_name: str
    mount_path: str
    directory: str
    major: int
    control_digest: str = ""
    warnings: tuple[str, ...] = ()


class CompleteMajorUpgrade(Command, frozen=True):
    """Complete an upgrade after the new server's first start. From now on it is not rolled back.

    `warning` says why the app is not serving, if it is not.
    """

    app: str
    upgrade: str
    warning: str = ""
