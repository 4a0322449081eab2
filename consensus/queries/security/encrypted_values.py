"""Finds and replaces the encrypted values in the replicated state, for rotating the cluster's encryption key.

The encrypted fields are those whose names end with `_sealed`.
"""

from collections.abc import Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.store.state import State

TABLES = ("backup_policies", "backup_schedules", "data_keys", "restores", "second_factors", "volumes")
"""The tables that have encrypted fields, in addition to the cluster's own row."""


def list_rows_with_encryption(state: State) -> Iterator[Struct]:
    """Yield all rows that can have encrypted fields."""
    if state.cluster is not None:
        yield state.cluster
    for table in TABLES:
        yield from getattr(state, table).values()


def list_encrypted_values(row: Struct) -> Iterator[bytes]:
    """Yield the encrypted values in `row`, at any depth."""
    for name in row.__struct_fields__:
        value = getattr(row, name)
        if isinstance(value, Struct):
            yield from list_encrypted_values(value)
        elif name.endswith("_sealed") and value is not None:
            yield value


def replace_encrypted_values[S: Struct](row: S, successors: Mapping[bytes, bytes]) -> S:
    """Return `row` with each encrypted value replaced according to `successors`. Other values are unchanged."""
    changes: dict[str, object] = {}
    for name in row.__struct_fields__:
        value = getattr(row, name)
        if isinstance(value, Struct):
            new: object = replace_encrypted_values(value, successors)
        elif name.endswith("_sealed"):
            new = successors.get(value, value)
        else:
            continue
        if new is not value:
            changes[name] = new
    return replace(row, **changes) if changes else row
