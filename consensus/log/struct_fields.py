"""Reflection helpers for msgspec structs: their fields, and the struct types that those can contain."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from types import UnionType
from typing import Any, Union, get_args, get_origin

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from consensus.model.namespace import Reference


class Field(Struct, frozen=True):
    """Metadata of one struct field.

    Attributes:
        default: the default value or, if there is none, a sentinel that equals no value.
        is_reference: whether the field holds a name that may include a namespace, such as ``shop/web``.
        structs: the struct types that appear in the field's annotation.
    """

    name: str
    default: Any
    is_reference: bool
    structs: frozenset[type[Struct]]


@cache
def list_fields(kind: type[Struct]) -> list[Field]:
    """List the fields of a struct, without recursing.

    msgspec.inspect would examine nested structs too, which takes 14 ms for an app's spec.
    """
    return [
        Field(
            name=field.name,
            default=field.default if field.default_factory is NODEFAULT else field.default_factory(),
            is_reference=_is_name_reference_type(field.type),
            structs=frozenset(find_struct_types(field.type)),
        )
        for field in fields(kind)
    ]


def _is_name_reference_type(annotation: Any) -> bool:
    return annotation == Reference or (
        get_origin(annotation) in (Union, UnionType) and any(map(_is_name_reference_type, get_args(annotation)))
    )


def find_struct_types(annotation: Any) -> Iterator[type[Struct]]:
    """Yield the struct types in an annotation, without descending into their fields."""
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        yield annotation
    for part in get_args(annotation):
        yield from find_struct_types(part)


def contains_matching_struct(structs: Iterable[type[Struct]], is_wanted: Callable[[type[Struct]], bool]) -> bool:
    """Return whether `is_wanted` holds for any of `structs` or any struct nested in them.

    Stops at the first match, because a batch can contain every command type, and examining them all is slow.
    """
    return any(map(is_wanted, walk_struct_types(structs)))


def walk_struct_types(structs: Iterable[type[Struct]]) -> Iterator[type[Struct]]:
    """Yield each of `structs`, and each struct type nested in them at any depth, exactly once."""
    waiting = list(structs)
    known = set(waiting)
    while waiting:
        kind = waiting.pop()
        yield kind
        for field in list_fields(kind):
            waiting += field.structs - known
            known |= field.structs
