"""kubectl's --from-literal, --from-file and --from-env-file flags, for creating secrets and config files.

In Kubernetes, one object holds several keys, but a Hivemind secret or config file holds a single value. So a single key
becomes an object with the given name, and several keys become one object each, named NAME.KEY. Labels record the
original name and key, so that Kubernetes manifests can refer to them as they would in Kubernetes.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from consensus.model.namespace import NAME_PATTERN
from hivemind.cli.connection.session import Session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.secret_and_config_input import read_file
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.terminal.printing import print_in_output_format
lazy from api.compose_syntax.env_file import parse_env_file_for_import
lazy from api.compose_syntax.errors import ComposeError
lazy from hivemind.cli.inputs.spec_file import decode_text
lazy from hivemind.client._async.requests import AsyncRequests

_COLUMNS = {"NAME": "name", "KEY": "key"}
_OPTIONS = (
    click.option(
        "--from-literal",
        "literals",
        multiple=True,
        metavar="KEY=VALUE",
        help="Literal value, as in kubectl. Multiple keys are each stored as NAME.KEY (repeatable).",
    ),
    click.option(
        "--from-file",
        "files",
        multiple=True,
        metavar="[KEY=]PATH",
        help="Read this file, or each file in this directory; the key is the file name (repeatable).",
    ),
    click.option(
        "--from-env-file",
        "env_files",
        multiple=True,
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help="Read each variable in this `.env` file (repeatable).",
    ),
)


add_key_value_options = combine_options(_OPTIONS)
"""A decorator that adds the flags. Their values are the arguments of `read_key_value_flags`."""


def read_key_value_flags(
    literals: Sequence[str],
    files: Sequence[str],
    env_files: Sequence[Path],
    *,
    read: Callable[[Path], bytes] = read_file,
) -> dict[str, bytes]:
    """Read the values that the flags specify, by key. Raises click.UsageError."""
    values: dict[str, bytes] = {}
    given = [
        *((key, value.encode()) for key, value in (parse_key_value("--from-literal", text) for text in literals)),
        *((key, read(path)) for text in files for key, path in _list_files(text)),
        *((key, value.encode()) for path in env_files for key, value in read_env_variables(path).items()),
    ]
    for key, value in given:
        if key in values:
            raise click.UsageError(f"the key {key!r} is given twice")
        if not value:
            raise click.UsageError(f"{key}: expected a value")
        values[key] = value
    return values


def _list_files(text: str) -> Iterator[tuple[str, Path]]:
    """Yield (key, path) for each file that a ``PATH`` or ``KEY=PATH`` argument specifies."""
    key, equals, name = text.rpartition("=")
    path = Path(name)
    if path.is_dir() and not equals:
        yield from ((each.name, each) for each in sorted(path.iterdir()) if each.is_file())
    elif path.is_file():
        yield (key if equals else path.name), path
    else:
        raise click.UsageError(f"--from-file: {name!r} is not a file")


def read_env_variables(file: Path, *, expand: bool | None = None) -> dict[str, str]:
    """Return the variables of a `.env` file. Raises click.UsageError.

    `expand` says whether to expand `$NAME` references in values; see `parse_env_file_for_import`.
    """
    try:
        return parse_env_file_for_import(decode_text(read_file(file), file, fault="cannot be read"), expand=expand)
    except ComposeError as error:
        raise click.UsageError(f"{file}, {error}") from error


def create_object_per_key(session: Session, path: str, name: str, bodies: Mapping[str, Mapping[str, Any]]) -> None:
    """Atomically create one secret or config file per key of `bodies`, and print their names.

    `path` is the API path to POST to. Raises click.UsageError if a key cannot be part of a name.
    """
    rows = [{"name": _make_object_name_for_key(name, key, bodies), "key": key} for key in bodies]
    labelled = [
        {
            **body,
            "name": row["name"],
            "labels": {**(body.get("labels") or {}), **_make_kubernetes_key_labels(name, row["key"])},
        }
        for row, body in zip(rows, bodies.values(), strict=True)
    ]

    async def create(client: AsyncRequests) -> Any:
        if len(labelled) == 1:
            return await client.post(path, labelled[0])
        place = path if session.namespace is None else f"{path}?namespace={session.namespace}"
        operations = [{"method": "POST", "path": place, "body": body} for body in labelled]
        await client.post("/batch", {"operations": operations, "atomic": True})
        return rows

    answer = session.ask(create)
    print_in_output_format(session.output, answer, _COLUMNS if answer is rows else None)


def _make_kubernetes_key_labels(name: str, key: str) -> dict[str, str]:
    """Return the labels by which Kubernetes manifests find the value for an object name and key."""
    return {"kubernetes.object": name, "kubernetes.key": key}


def _make_object_name_for_key(name: str, key: str, keys: Mapping[str, Any]) -> str:
    own = name if len(keys) == 1 else f"{name}.{key.lower()}"
    if re.fullmatch(NAME_PATTERN, own.rpartition("/")[2]) is None:
        raise click.UsageError(f"{own!r} is not a name: expected up to 63 characters of a-z, 0-9, . _ and -")
    return own
