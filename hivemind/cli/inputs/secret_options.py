"""CLI flags that take the path of a file containing a secret."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from hivemind.system.secret_files import BadSecretFile


def secret_file_option[F: Callable[..., Any]](
    flag: str, name: str, read: Callable[[Path], object], *, help: str, required: bool = False
) -> Callable[[F], F]:
    """Return a click option that reads a secret file and passes the result as the parameter `name`.

    `read` is one of the functions in `hivemind.system.secret_files`.
    """

    def convert(context: click.Context, parameter: click.Parameter, path: Path | None) -> object:
        try:
            return None if path is None or context.resilient_parsing else read(path)
        except BadSecretFile as error:
            raise click.UsageError(f"{flag}: {error}") from None

    file = click.Path(exists=True, dir_okay=False, path_type=Path)
    return click.option(flag, name, type=file, required=required, callback=convert, help=help)
