"""The user's choices for resolving conflicts between a project's local folders and their copies in volumes."""

from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct


class FolderConflictChoices(Struct, frozen=True):
    """The local paths given to ``--overwrite`` and ``--keep``.

    Attributes:
        command: the command line that repeats this deploy. Messages suggest it with one of the two flags appended.
        is_commit: whether the cluster deploys a git commit. The user can then run `command` only in a clone.
    """

    command: Sequence[str]
    overwrite: Sequence[Path] = ()
    keep: Sequence[Path] = ()
    is_commit: bool = False


def make_deploy_command_line(
    name: str | None,
    files: Sequence[Path | str],
    profiles: Sequence[str],
    env_files: Sequence[Path] = (),
    *,
    only: Sequence[str] = (),
    prune: bool | None = None,
) -> list[str]:
    """Return the ``hivemind stack deploy`` command line for these arguments, as a list of words."""
    words = ["hivemind", "stack", "deploy", *filter(None, [name])]
    for flag, values in (("-f", files), ("--profile", profiles), ("--env-file", env_files), ("--only", only)):
        words += [word for value in values for word in (flag, str(value))]
    return words if prune is None else [*words, "--prune" if prune else "--no-prune"]
