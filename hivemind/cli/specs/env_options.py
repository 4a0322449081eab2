"""CLI flags for a container's environment variables, as in ``docker run`` and ``docker service update``."""

import os
from collections.abc import Sequence
from pathlib import Path

import click

from hivemind.cli.specs.short_syntax import parse_key_value
lazy from api.compose_syntax.env_file import parse_env_variables
lazy from api.compose_syntax.errors import ComposeError
lazy from hivemind.cli.inputs.secret_and_config_input import read_file
lazy from hivemind.cli.inputs.spec_file import decode_text

ENV_OPTIONS = (
    click.option(
        "--env",
        "-e",
        multiple=True,
        metavar="KEY[=VALUE]",
        help="Set an environment variable; without VALUE, copy it from this shell (repeatable).",
    ),
    click.option(
        "--env-file",
        "env_files",
        multiple=True,
        type=click.Path(exists=True, allow_dash=True, path_type=Path),
        help="Read variables from a file of KEY=VALUE lines (repeatable).",
    ),
    click.option("--env-rm", multiple=True, metavar="KEY", help="Remove an environment variable (repeatable)."),
)


def apply_env_flags(
    before: dict[str, str], env: Sequence[str], env_files: Sequence[Path], env_rm: Sequence[str]
) -> dict[str, str]:
    """Apply --env-rm, --env-file and --env, in that order, to a copy of the variables `before`.

    Raises click.UsageError for a malformed variable, or if ``--env NAME`` names one that is not set in this shell.
    """
    variables = {name: value for name, value in before.items() if name not in env_rm}
    for file in env_files:
        variables |= _read_env_file(file)
    for text in env:
        if text and "=" not in text:
            if text not in os.environ:
                raise click.UsageError(f"--env: {text} is not set in this shell; expected KEY=VALUE")
            variables[text] = os.environ[text]
        else:
            name, value = parse_key_value("--env", text)
            variables[name] = value
    return variables


def _read_env_file(file: Path) -> dict[str, str]:
    """Read an env file. As with ``docker run``, quotes and dollar signs in a value are literal."""
    try:
        return parse_env_variables(decode_text(read_file(file), file, fault="cannot be read"), os.environ, raw=True)
    except ComposeError as error:
        raise click.UsageError(f"--env-file {file}, {error}") from error
