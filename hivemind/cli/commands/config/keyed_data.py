"""kubectl's flags for secrets and config files, whose values have keys: --from-literal, --from-file, --from-env-file.

A secret and a config file have one value here. A single key becomes one of the given name, and each of several keys one
called NAME.KEY. Their labels have the key, so that Kubernetes manifests find all of them as they do in Kubernetes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from consensus.model.namespace import NAME_PATTERN
from hivemind.cli.connection.session import Session
from hivemind.cli.inputs.data_source import read_file
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.specs.short_forms import parse_pair
from hivemind.terminal.printing import show

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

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


add_keyed_options = combine_options(_OPTIONS)
"""Adds the flags, which are the parameters of `read_keyed_values`."""


def read_keyed_values(
    literals: Sequence[str],
    files: Sequence[str],
    env_files: Sequence[Path],
    *,
    read: Callable[[Path], bytes] = read_file,
) -> dict[str, bytes]:
    """Return the values by key. Raises click.UsageError."""
    values: dict[str, bytes] = {}
    given = [
        *((key, value.encode()) for key, value in (parse_pair("--from-literal", text) for text in literals)),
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
    """Yield the files that ``PATH`` or ``KEY=PATH`` means, with their keys."""
    key, equals, name = text.rpartition("=")
    path = Path(name)
    if path.is_dir() and not equals:
        yield from ((each.name, each) for each in sorted(path.iterdir()) if each.is_file())
    elif path.is_file():
        yield (key if equals else path.name), path
    else:
        raise click.UsageError(f"--from-file: {name!r} is not a file")


def read_env_variables(file: Path, *, expand: bool | None = None) -> dict[str, str]:
    """Return the variables of a `.env` file; `expand` is as in `parse_imported_variables`. Raises click.UsageError."""
    from api.formats.compose.loader.env_file import parse_imported_variables
    from api.formats.compose.loader.errors import ComposeError
    from hivemind.cli.inputs.spec_file import decode_text

    try:
        return parse_imported_variables(decode_text(read_file(file), file, fault="cannot be read"), expand=expand)
    except ComposeError as error:
        raise click.UsageError(f"{file}, {error}") from error


def create_all(session: Session, path: str, name: str, bodies: Mapping[str, Mapping[str, Any]]) -> None:
    """Create a secret or config file for each key of `bodies`, or none, by POST to `path`, and print their names.

    Raises click.UsageError if a key cannot be part of a name.
    """
    rows = [{"name": _make_name(name, key, bodies), "key": key} for key in bodies]
    labelled = [
        {**body, "name": row["name"], "labels": {**(body.get("labels") or {}), **_make_labels(name, row["key"])}}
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
    show(session.output, answer, _COLUMNS if answer is rows else None)


def _make_labels(name: str, key: str) -> dict[str, str]:
    """Return those of the keys in Kubernetes manifests."""
    return {"kubernetes.object": name, "kubernetes.key": key}


def _make_name(name: str, key: str, keys: Mapping[str, Any]) -> str:
    own = name if len(keys) == 1 else f"{name}.{key.lower()}"
    if re.fullmatch(NAME_PATTERN, own.rpartition("/")[2]) is None:
        raise click.UsageError(f"{own!r} is not a name: expected up to 63 characters of a-z, 0-9, . _ and -")
    return own
