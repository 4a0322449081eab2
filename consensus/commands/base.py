"""The base class of all Raft commands, and generic create, update and delete commands for simple resources."""

from msgspec import Struct


class Command(Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """Base class of all commands. The class name is the type tag in the encoded log entry."""


class CreateRow[R: Struct](Command, frozen=True):
    """Add `row` to the table for its type. Rejected if a row with the same key exists."""

    row: R


class UpdateRow[R: Struct](Command, frozen=True):
    """Replace the whole row that has the same key as `row`. Rejected if there is none."""

    row: R


class DeleteRow[R: Struct](Command, frozen=True):
    """Delete the row with the key `name` from the table for type `R`. Rejected if there is none."""

    name: str
