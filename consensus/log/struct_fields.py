"""The fields of structs, and the structs that their values can contain."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from types import UnionType
from typing import Any, Union, get_args, get_origin

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from consensus.model.namespace import Reference


class Field(Struct, frozen=True):
    """A field of a struct.

    Attributes:
        default: for a field without one, a marker that equals no value.
        is_reference: whether it is a name that may have a namespace: ``shop/web``.
        structs: those that its type names.
    """

    name: str
    default: Any
    is_reference: bool
    structs: frozenset[type[Struct]]


@cache
def list_fields(kind: type[Struct]) -> list[Field]:
    """List the fields of a Struct. msgspec.inspect would examine the fields of inner structs, too, which takes 14 ms
    for the spec of an app."""
    return [
        Field(
            name=field.name,
            default=field.default if field.default_factory is NODEFAULT else field.default_factory(),
            is_reference=_is_reference(field.type),
            structs=frozenset(find_structs(field.type)),
        )
        for field in fields(kind)
    ]


def _is_reference(annotation: Any) -> bool:
    return annotation == Reference or (
        get_origin(annotation) in (Union, UnionType) and any(map(_is_reference, get_args(annotation)))
    )


def find_structs(annotation: Any) -> Iterator[type[Struct]]:
    """Yield the structs that an annotation names, but not those in their fields."""
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        yield annotation
    for part in get_args(annotation):
        yield from find_structs(part)


def may_contain(structs: Iterable[type[Struct]], is_wanted: Callable[[type[Struct]], bool]) -> bool:
    """Return whether one of `structs` is wanted, or a struct in their fields, at any depth.

    It stops at the first one: a batch may contain the structs of all commands, which take long to examine.
    """
    return any(map(is_wanted, walk_structs(structs)))


def walk_structs(structs: Iterable[type[Struct]]) -> Iterator[type[Struct]]:
    """Yield each of `structs` and of the structs in their fields, at any depth, once."""
    waiting = list(structs)
    known = set(waiting)
    while waiting:
        kind = waiting.pop()
        yield kind
        for field in list_fields(kind):
            waiting += field.structs - known
            known |= field.structs
