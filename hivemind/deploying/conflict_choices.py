"""How the user resolves conflicts between a project's folders and their volumes."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct


class ConflictChoices(Struct, frozen=True):
    """The local paths of ``--overwrite`` and ``--keep``.

    Attributes:
        command: the words of the command that repeats this deploy. Warnings add one of the two flags to it.
    """

    command: Sequence[str]
    overwrite: Sequence[Path] = ()
    keep: Sequence[Path] = ()


def make_deploy_command(
    name: str | None,
    files: Sequence[Path | str],
    profiles: Sequence[str],
    env_files: Sequence[Path] = (),
    *,
    only: Sequence[str] = (),
    prune: bool | None = None,
) -> list[str]:
    """Return the words of ``hivemind stack deploy`` with these arguments."""
    words = ["hivemind", "stack", "deploy", *filter(None, [name])]
    for flag, values in (("-f", files), ("--profile", profiles), ("--env-file", env_files), ("--only", only)):
        words += [word for value in values for word in (flag, str(value))]
    return words if prune is None else [*words, "--prune" if prune else "--no-prune"]
