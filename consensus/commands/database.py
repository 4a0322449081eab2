"""Databases (`consensus.model.database`)."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.database import DataFacts, ServerImage

# -- from users


class RestoreDatabase(Command, frozen=True, kw_only=True):
    """Makes the copy `engine_name` the database's data, and restarts the app. The present data is kept for an undo.

    Attributes:
        cause: as in `Undo`.
        image: what the app needs for that data, if its present image cannot open it.
    """

    app: str
    volume: str
    node_id: str
    engine_name: str
    cause: str
    image: ServerImage | None = None


class BeginMajorUpgrade(Command, frozen=True):
    """With `is_trial`, the volume's node only checks whether the upgrade would work."""

    app: str
    to: ServerImage
    is_trial: bool = False


class AbortMajorUpgrade(Command, frozen=True):
    """Ends an upgrade with the old data and image: at a user's request, or because it has failed with `problem`."""

    app: str
    upgrade: str
    problem: str


# -- from the volume's node


class ReportDatabase(Command, frozen=True):
    app: str
    node_id: str
    data: DataFacts


class ForgetDatabase(Command, frozen=True):
    """The app no longer has `database`, and its data no longer has the settings for it."""

    app: str


class OpenWalStream(Command, frozen=True):
    """Ends the database's stream, and begins one to the mirror on `node_id`, or none for "".

    The server may commit without the former mirror only after this. So it is refused once the writer counts as lost.
    """

    app: str
    writer: str
    node_id: str = ""


class ConfirmWalStream(Command, frozen=True):
    app: str
    stream: str


class UnconfirmWalStream(Command, frozen=True):
    """The stream goes on, but `writer` can no longer observe the server, so no failover may count on it."""

    app: str
    writer: str


class ReportArchives(Command, frozen=True):
    """Sets `Database.late_archives`."""

    app: str
    late: dict[str, float]


class PassUpgradeCheck(Command, frozen=True):
    """The check has succeeded. Unless it was a trial, the app stops for the conversion."""

    app: str
    upgrade: str
    message: str
    warnings: tuple[str, ...] = ()


class FinishMajorUpgrade(Command, frozen=True, kw_only=True):
    """The copy `engine_name` has the converted data of the live copy `source`, for the volume at `mount_path`.

    With `control_digest` (see `FirstStart`), the upgrade of a running app is `starting` until `CompleteMajorUpgrade`.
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
    """The first start is over, and the upgrade is no longer rolled back. `warning` says why the app does not serve."""

    app: str
    upgrade: str
    warning: str = ""
