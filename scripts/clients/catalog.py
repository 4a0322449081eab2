"""A client's types: the Structs of the API under the names of that client, with the fields of all that share a name."""

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import NODEFAULT, Struct, inspect
from msgspec.structs import replace

from api.resources.route import Route
from scripts.clients.names import ANSWERED_AS_JSON, LEFT_OUT, Names, name_of
from scripts.clients.structs import Use, info, is_nullable, uses


class Member(Struct, frozen=True):
    """One field of a client's type.

    Attributes:
        name: its name in JSON.
        kind: the type in the first Struct that has it.
        nullable: whether the API may answer null.
        optional: whether a request may leave it out.
        sent: whether a request may have it.
        has_default: whether the API may leave it out of an answer, or a request may.
        default: the value that the API takes where a request leaves it out.
    """

    name: str
    kind: inspect.Type
    nullable: bool = False
    optional: bool = False
    sent: bool = False
    has_default: bool = False
    default: object = None


class ClientType(Struct, frozen=True):
    """`kinds` are the API's Structs with this name. `noun` is the module of the first route that uses one."""

    name: str
    noun: str
    kinds: tuple[type[Struct], ...]
    members: tuple[Member, ...]
    places: tuple[Use, ...]

    @property
    def sent(self) -> bool:
        return any(use.body for use in self.places)

    @property
    def answered(self) -> bool:
        return any(not use.body for use in self.places) or not ANSWERED_AS_JSON.isdisjoint(self.kinds)


def client_types(routes: Iterable[Route[Any]], names: Names, *, with_bodies: bool = True) -> dict[str, ClientType]:
    """All types of a client by name, in the order of the routes.

    Without bodies, a type that is answered has only the fields of answers.
    """
    table = tuple(routes)
    nouns = {route.name: route.handler.__module__.rpartition(".")[2] for route in table}
    grouped: dict[str, dict[type[Struct], list[Use]]] = {}
    for kind, places in uses(table).items():
        if kind in LEFT_OUT or (kind not in names and is_spelled_out(kind)):
            continue
        for base in kind.__mro__[1:]:
            if base in names:
                grouped.setdefault(names[base], {}).setdefault(base, places)
        grouped.setdefault(name_of(kind, names), {})[kind] = places
    for name, kinds in grouped.items():
        answers = {kind: places for kind, places in kinds.items() if any(not use.body for use in places)}
        if answers and not with_bodies:
            grouped[name] = answers
    return {name: _client_type(name, kinds, nouns) for name, kinds in grouped.items()}


def is_spelled_out(kind: type[Struct]) -> bool:
    """Whether operations take the fields of this body as parameters, because there are only one or two.

    `PasswordBody` and `StackRevertBody` had two when their Go methods were released.
    """
    return kind.__name__ in ("PasswordBody", "StackRevertBody") or (
        kind.__name__.endswith("Body") and len(kind.__struct_fields__) <= 2
    )


def _client_type(name: str, kinds: Mapping[type[Struct], list[Use]], nouns: Mapping[str, str]) -> ClientType:
    places = tuple(use for each in kinds.values() for use in each)
    members: dict[str, Member] = {}
    for kind, uses_of_kind in kinds.items():
        sent = any(use.body for use in uses_of_kind)
        for member in _members(kind, sent=sent):
            members[member.name] = _merged(members.get(member.name), member)
    senders = [info(kind) for kind in kinds if any(use.body for use in kinds[kind])]
    for member in members.values():
        # A type that stands for several Structs can require only the fields that all of them have.
        is_optional = member.sent and not all(_has(sender, member.name) for sender in senders)
        may_be_absent = not all(_has(info(kind), member.name) for kind in kinds)
        members[member.name] = replace(
            member, optional=member.optional or is_optional, has_default=member.has_default or may_be_absent
        )
    return ClientType(name, nouns[places[0].operation], tuple(kinds), tuple(members.values()), places)


def _has(struct: inspect.StructType, name: str) -> bool:
    return name == struct.tag_field or any(field.encode_name == name for field in struct.fields)


def _members(kind: type[Struct], *, sent: bool) -> Iterable[Member]:
    struct = info(kind)
    if struct.tag_field is not None:
        yield Member(struct.tag_field, inspect.StrType(), sent=sent)
    for field in struct.fields:
        yield Member(
            field.encode_name,
            field.type,
            nullable=is_nullable(field.type),
            optional=sent and not field.required,
            sent=sent,
            has_default=not field.required,
            default=default_of(field),
        )


def _merged(one: Member | None, other: Member) -> Member:
    if one is None:
        return other
    sender = one if one.sent else other
    return Member(
        one.name,
        one.kind,
        nullable=one.nullable or other.nullable,
        optional=one.optional or other.optional,
        sent=one.sent or other.sent,
        has_default=one.has_default or other.has_default,
        default=sender.default,
    )


def default_of(field: inspect.Field) -> object:
    """The value that stands in where a body leaves the field out; None where it may not."""
    if field.default_factory is not NODEFAULT:
        return field.default_factory()
    return None if field.default is NODEFAULT else field.default
