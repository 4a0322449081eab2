"""A msgpack encoding of state rows whose bytes stay the same when a struct gains fields.

Nodes of different versions compare the hashes of their rows. msgspec chooses a map's header by the number of fields
that the struct declares, not by the number that it writes: one byte for up to 15, and three for more. So a sixteenth
field would change the bytes of all rows of that struct, even those that omit it. This encoding uses the short header
whenever at most 15 fields are written.
"""

from copy import copy
from functools import cache
from typing import Any

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import force_setattr

from consensus.log.struct_fields import contains_matching_struct, find_struct_types, list_fields, walk_struct_types
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment
from consensus.model.job import JobSpec
from consensus.model.node import Node, NodeFacts
from consensus.model.side_container import SideContainer
from consensus.outcomes import AnyOutcome
from consensus.store.state import State

_ALWAYS_WIDE = frozenset({AppSpec, Deployment, JobSpec, Node, NodeFacts, SideContainer})
"""Structs that released versions already stored with the long header, and that must therefore keep it."""
_MAX_SHORT_HEADER_FIELDS = 15
_FIXMAP, _MAP_16 = 0x80, 0xDE
_SHORT_HEADERS = {
    bytes((_MAP_16, 0, count)): bytes((_FIXMAP | count,)) for count in range(_MAX_SHORT_HEADER_FIELDS + 1)
}
_encoder = msgspec.msgpack.Encoder()


def encode_with_stable_headers(value: Any) -> bytes:
    """Return the msgpack encoding of a struct, or of a tuple with structs."""
    return _encoder.encode(_shorten_map_headers(value))


def precompute_encoding_plans() -> None:
    """Precompute the encoding plans of all row and outcome types.

    Doing it on first use would block the event loop for 20 ms.
    """
    for kind in walk_struct_types({State, *find_struct_types(AnyOutcome)}):
        _plan_header_shortening(kind)


def _shorten_map_headers(value: Any) -> Any:
    """Return `value` with each struct of over 15 declared fields pre-encoded, with the short header if possible."""
    if isinstance(value, Struct):
        has_grown, holders = _plan_header_shortening(type(value))
        original = value
        for name, default in holders:
            inner = getattr(original, name)
            # msgspec recognises a default by identity, so an equal copy would be written instead of omitted.
            if inner and inner is not default:
                value = copy(value) if value is original else value
                force_setattr(value, name, _shorten_map_headers(inner))
        if not has_grown:
            return value
        data = _encoder.encode(value)
        short = _SHORT_HEADERS.get(data[:3])
        return Raw(data if short is None else short + data[3:])
    if isinstance(value, (list, tuple, frozenset)):
        return [_shorten_map_headers(item) for item in value]
    if isinstance(value, dict):
        return {key: _shorten_map_headers(item) for key, item in value.items()}
    return value


@cache
def _plan_header_shortening(kind: type[Struct]) -> tuple[bool, list[tuple[str, Any]]]:
    """Return whether `kind` needs its header shortened, and its fields that may hold such a struct.

    The fields are returned as (name, default) pairs.
    """
    holders = [field for field in list_fields(kind) if contains_matching_struct(field.structs, _needs_short_header)]
    return _needs_short_header(kind), [(field.name, field.default) for field in holders]


def _needs_short_header(kind: type[Struct]) -> bool:
    is_tagged = kind.__struct_config__.tag is not None
    return len(kind.__struct_fields__) + is_tagged > _MAX_SHORT_HEADER_FIELDS and kind not in _ALWAYS_WIDE
