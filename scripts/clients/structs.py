"""The Structs that the API's operations take and answer."""

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

import msgspec
from msgspec import Struct, inspect

from api.resources.route import Route


class Use(Struct, frozen=True):
    """A place of a Struct: an operation that takes it (`body`) or answers it, itself or as a part of another Struct."""

    operation: str
    body: bool
    part_of: type[Struct] | None = None


_type_info = cache(inspect.type_info)


@cache
def info(kind: type[Struct]) -> inspect.StructType:
    struct = inspect.type_info(kind)
    assert isinstance(struct, inspect.StructType)
    return struct


def uses(routes: Iterable[Route[Any]]) -> dict[type[Struct], list[Use]]:
    """Every Struct of the API with its uses, in the order of the routes."""
    places: dict[type[Struct], list[Use]] = {}
    for route in routes:
        answers = [route.answer, *(kind for _, kind in route.other_answers)]
        if route.listing is not None:
            answers.append(route.listing.item)
        for kind, body in ((route.body, True), *((answer, False) for answer in answers)):
            if kind is not None:
                _visit(places, _type_info(kind), Use(route.name, body))
    return places


def _visit(places: dict[type[Struct], list[Use]], kind: inspect.Type, use: Use) -> None:
    for struct in structs_in(kind):
        known = places.setdefault(struct, [])
        if use in known:
            continue
        known.append(use)
        for field in info(struct).fields:
            _visit(places, field.type, Use(use.operation, use.body, struct))


def structs_in(kind: inspect.Type) -> Iterator[type[Struct]]:
    """The Structs that a value of this type is or contains, but not the parts of those Structs."""
    match kind:
        case inspect.StructType():
            yield kind.cls
        case inspect.UnionType():
            for each in kind.types:
                yield from structs_in(each)
        case inspect.ListType() | inspect.VarTupleType():
            yield from structs_in(kind.item_type)
        case inspect.DictType():
            yield from structs_in(kind.value_type)


_Unset = type(inspect.type_info(msgspec.UnsetType))


def alternatives(kind: inspect.Type) -> tuple[inspect.Type, ...]:
    """The types of a union without null and "left out"; of any other type, the type itself."""
    kinds = kind.types if isinstance(kind, inspect.UnionType) else (kind,)
    return tuple(each for each in kinds if not isinstance(each, inspect.NoneType | _Unset))


def is_nullable(kind: inspect.Type) -> bool:
    return isinstance(kind, inspect.UnionType) and any(isinstance(each, inspect.NoneType) for each in kind.types)


def is_text(kind: inspect.Type) -> bool:
    texts = (inspect.StrType, inspect.EnumType, inspect.LiteralType)
    return all(isinstance(each, texts) for each in alternatives(kind))


_NUMBERS = {inspect.IntType, inspect.FloatType}


def is_quantity(kind: inspect.Type) -> bool:
    """Whether values are sizes, durations or amounts: text, or a bare number."""
    kinds = {type(each) for each in alternatives(kind)}
    return (
        inspect.StrType in kinds and len(kinds) > 1 and kinds <= {inspect.StrType, inspect.IntType, inspect.FloatType}
    )


_TIMES = frozenset({"at", "since", "timestamp", "last_check", "last_seen", "last_used", "running_since"})


def is_time(name: str, kind: inspect.Type) -> bool:
    """Whether values are times: the API answers them as RFC 3339 text, and only the field's name says so."""
    return is_text(kind) and (name in _TIMES or name.endswith("_at"))
