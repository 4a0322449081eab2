"""Read the values of secrets and the contents of config files for the CLI.

They come from a file, standard input or a prompt. They are never passed as arguments, which end up in the shell
history.
"""

import sys
from pathlib import Path
from typing import Any

import click

from consensus.model.secret_and_config_versions import MAX_BYTES, encode_as_text

DATA_FILE = click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path)


def read_file(file: Path) -> bytes:
    """Return the contents of `file`; `-` is standard input. Raises click.UsageError."""
    try:
        with sys.stdin.buffer if str(file) == "-" else file.open("rb") as source:
            data = source.read(MAX_BYTES + 1)
    except OSError as error:
        raise click.UsageError(f"{file}: {error.strerror}") from error
    if not data:
        raise click.UsageError(f"{'standard input' if str(file) == '-' else file} is empty")
    if len(data) > MAX_BYTES:
        raise click.UsageError(f"{file}: expected {MAX_BYTES // 1024} KiB at most")
    return data


def read_secret_value(file: Path | None, *, keep_newline: bool) -> bytes:
    """Read a secret from `file`. If `file` is None, prompt on a terminal, or else read standard input.

    Unless `keep_newline` is set, the trailing newline of a single-line value is removed, with a note on standard error.
    Multi-line text, such as a key, keeps its trailing newline.
    """
    if file is None and sys.stdin.isatty():
        return str(click.prompt("Value", hide_input=True, confirmation_prompt=True, err=True)).encode()
    data = read_file(file or Path("-"))
    value = data.removesuffix(b"\n").removesuffix(b"\r")
    if keep_newline or value == data or b"\n" in value or not value:
        return data
    click.echo("The newline at the end was removed; --keep-newline keeps it.", err=True)
    return value


def encode_data_field(name: str, data: bytes) -> dict[str, Any]:
    """Return the request body fields for `data`: the field `name`, and `encoding` if it is not plain text."""
    text, encoding = encode_as_text(data)
    return {name: text} if encoding == "text" else {name: text, "encoding": encoding}
