"""The ``--unset`` flag, which resets spec fields to their defaults."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
from msgspec import Struct
from msgspec.structs import fields

from hivemind.cli.specs.app_spec import get_mapping_field

unset_option = click.option(
    "--unset",
    multiple=True,
    metavar="FIELD[.KEY]",
    help="Reset a spec field to its default, such as node_affinity or env.DEBUG (repeatable).",
)


def unset_fields(body: dict[str, Any], names: Sequence[str], kind: type[Struct], *, file: Path | None) -> None:
    """Remove the fields `names` from `body`, a spec of the type `kind`. Fields that are not set are ignored.

    Raises click.UsageError for unknown fields, and if the spec comes from a file.
    """
    if names and file is not None:
        raise click.UsageError("expected --unset or --file, not both: fields that the file omits have their defaults")
    known = {field.encode_name for field in fields(kind)}
    for name in names:
        field, dot, key = name.partition(".")
        if field not in known or (dot and not key):
            raise click.UsageError(f"--unset: expected a field of the spec ({', '.join(sorted(known))}), got {name!r}")
        if not dot:
            body.pop(field, None)
            if field == "database":
                # The API rejects `without_copy` unless `database` is set.
                body.pop("without_copy", None)
        elif remaining := {other: value for other, value in get_mapping_field(body, field).items() if other != key}:
            body[field] = remaining
        else:
            body.pop(field, None)
