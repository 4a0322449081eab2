"""Exceptions for the backup repository. A target that is unreachable or full raises the base class, StoreError."""

from collections.abc import Sequence

from runtime.stores.store import StoreError

DUMP_PATH = "."
"""The path that is reported for a damaged dump, which is the root of its snapshot."""
SALVAGED = "damaged files have zeros in place of the lost data, and damaged directories are empty"
_MAX_LISTED_CHARACTERS = 800


class NoRepository(StoreError):
    """The location has no repository, or a different one."""


class KeyFileMissing(NoRepository):
    """The location has the folders of a repository, but not its key file."""


class RepositoryExists(StoreError):
    """The location already has a repository."""


class WrongPassphrase(StoreError):
    """The key file is intact, but the passphrase does not decrypt it."""


class PointPinned(StoreError):
    """A recovery point cannot be deleted because it is pinned."""

    def __init__(self, stack: str, point_id: str) -> None:
        super().__init__(f"recovery point {point_id} is pinned: run `hivemind backup unpin {stack} {point_id}` first")


class RepositoryDamaged(StoreError):
    """An object is missing or unreadable, or differs from what was written. Retrying does not help."""


class ObjectLost(RepositoryDamaged):
    """The object does not exist."""


class ObjectCorrupt(RepositoryDamaged):
    """The encrypted object `name` exists, but cannot be read or fails authentication."""

    def __init__(self, message: str, name: str) -> None:
        super().__init__(message)
        self.name = name


class FilesDamaged(RepositoryDamaged):
    """Some of a volume's files cannot be read, but the others can.

    `paths` lists all the damaged files. Directories end with a slash.
    """

    def __init__(self, paths: Sequence[str], cause: str) -> None:
        if paths[0] == DUMP_PATH:
            what, advice = "the dump", "`backup export --salvage` extracts the rest, which no restore loads"
        else:
            what, advice = (
                format_truncated_paths(paths),
                "with `--salvage`, `backup restore` and `backup export` use the rest",
            )
        super().__init__(f"{what} cannot be read, because {cause}; {advice}")
        self.paths = paths


def format_truncated_paths(paths: Sequence[str]) -> str:
    """Format a list of paths, shortened to fit into a restore's status message."""
    names: list[str] = []
    for path in paths:
        if sum(map(len, names)) + 2 * len(names) > _MAX_LISTED_CHARACTERS:
            break
        names.append(f"{path!r:.300}")
    more = (
        f" and {len(paths) - len(names)} more, which `backup export --verify` lists" if len(paths) > len(names) else ""
    )
    return f"{len(paths)} file{'s' * (len(paths) > 1)} ({', '.join(names)}{more})"


def suggest_point_removal_commands(stack: str, point_id: str) -> str:
    """Return the commands that delete a recovery point, for use in a message.

    Two commands are given, because `backup rm` acts on the cluster's own repository. If the damage is in a copy of that
    repository, it would delete the intact original.
    """
    return (
        f"`hivemind backup rm {stack} {point_id}` if this is the cluster's current repository, and otherwise"
        f" `backup prune --delete {point_id}`"
    )


def warn_of_lost_excluded_files(what: str, paths: Sequence[str]) -> list[str]:
    if not paths:
        return []
    reason = "the recovery point has a file in place of their directory"
    return [
        f"{what}: of the excluded files, only the previous data has {format_truncated_paths(paths)}, because {reason}"
    ]
