"""Flags that name a file with a secret."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from hivemind.secret_files import BadSecretFile

F = TypeVar("F", bound=Callable[..., Any])


def secret_file_option(
    flag: str, name: str, read: Callable[[Path], object], *, help: str, required: bool = False
) -> Callable[[F], F]:
    """Return a flag that passes the result of `read`, a function of `hivemind.secret_files`, as `name`."""

    def convert(context: click.Context, parameter: click.Parameter, path: Path | None) -> object:
        try:
            return None if path is None or context.resilient_parsing else read(path)
        except BadSecretFile as error:
            raise click.UsageError(f"{flag}: {error}") from None

    file = click.Path(exists=True, dir_okay=False, path_type=Path)
    return click.option(flag, name, type=file, required=required, callback=convert, help=help)
