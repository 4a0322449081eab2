"""Filtering, sorting, pagination and field selection, shared by the API's lists of all resource types.

List items are frozen Structs. Lists can be filtered and sorted by every scalar field.
"""

import enum
import types
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Union

import msgspec
from msgspec import Struct, field

from api.http.errors import InvalidRequest
from api.http.parameter import Kind, Parameter
from api.http.query import COMMON_GET_PARAMETERS, Query
from api.resources.name_resolution import REFERENCES, FilterNameResolver
from consensus.model.namespace import split

DEFAULT_LIMIT = 100
MAX_LIMIT = 1000
FIELDS = Parameter("fields", Kind.STRING, "the fields to return, separated by commas; nested ones with dots")
_NON_FILTER_PARAMETERS = (
    "limit",
    "offset",
    "sort",
    "order",
    FIELDS.name,
    *(parameter.name for parameter in COMMON_GET_PARAMETERS),
)
_SCALARS = (str, int, float, bool)


class ListEndpointSpec(Struct, frozen=True):
    """The declaration of a list endpoint: its `item` Struct, and the `key` of the items in the response.

    `aliases` maps alternative filter names to field names.
    """

    key: str
    item: type[Struct]
    aliases: Mapping[str, str] = field(default_factory=dict)


class Pagination(Struct, frozen=True):
    """The position of a page in a list.

    Attributes:
        total: the number of items that match the filters.
        next_offset: null on the last page.
        prev_offset: null on the first page.
    """

    total: int
    limit: int
    offset: int
    next_offset: int | None
    prev_offset: int | None


class _FilterableField(Struct, frozen=True):
    """A filterable field: a scalar, or a mapping with arbitrary keys (`open`). `path` leads through nested Structs."""

    path: tuple[str, ...]
    kind: type
    open: bool = False


def _unwrap_annotation(annotation: Any) -> Any:
    if typing.get_origin(annotation) is typing.Annotated:
        return _unwrap_annotation(typing.get_args(annotation)[0])
    if typing.get_origin(annotation) is typing.Literal:
        return type(typing.get_args(annotation)[0])
    if typing.get_origin(annotation) in (Union, types.UnionType):
        inner = [arg for arg in typing.get_args(annotation) if arg is not type(None)]
        scalars = [arg for arg in inner if arg in _SCALARS]
        return _unwrap_annotation(inner[0]) if len(inner) == 1 else (str if scalars else None)
    return annotation


@cache
def map_filterable_fields(item: type[Struct]) -> Mapping[str, _FilterableField]:
    """Return the scalar fields of `item`, keyed by dotted name."""

    def walk(struct: type[Struct], prefix: tuple[str, ...]) -> Iterator[tuple[str, _FilterableField]]:
        for info in msgspec.structs.fields(struct):
            annotation = _unwrap_annotation(info.type)
            path = (*prefix, info.encode_name)
            name = ".".join(path)
            if annotation in _SCALARS:
                yield name, _FilterableField(path, annotation)
            elif isinstance(annotation, type) and issubclass(annotation, enum.Enum):
                yield name, _FilterableField(path, str)
            elif isinstance(annotation, type) and issubclass(annotation, Struct):
                yield from walk(annotation, path)
            elif typing.get_origin(annotation) is dict:
                yield name, _FilterableField(path, str, open=True)

    return dict(walk(item, ()))


def _find_filterable_field(item: type[Struct], name: str) -> _FilterableField | None:
    fields = map_filterable_fields(item)
    if name in fields and not fields[name].open:
        return fields[name]
    for prefix, mapping in fields.items():
        # The keys of mappings (labels, environment) may contain dots.
        if mapping.open and name.startswith(prefix + "."):
            return _FilterableField((*mapping.path, name.removeprefix(prefix + ".")), str)
    return None


def _get_value_at_path(item: Any, path: Sequence[str]) -> Any:
    for step in path:
        if item is None:
            return None
        item = item.get(step) if isinstance(item, Mapping) else getattr(item, step)
    return item.value if isinstance(item, enum.Enum) else item


def _parse_filter_value(name: str, text: str, kind: type) -> Any:
    try:
        if kind is bool:
            return {"true": True, "false": False}[text.lower()]
        return kind(text)
    except ValueError, KeyError:
        raise InvalidRequest(f"parameter {name!r}: expected {kind.__name__}, got {text[:40]!r}") from None


Predicate = Callable[[Any], bool]


class EqualityFilter(Struct, frozen=True):
    """A filter that matches the items whose field at `path` equals `expected`."""

    path: tuple[str, ...]
    expected: Any

    def __call__(self, item: Any) -> bool:
        return bool(_get_value_at_path(item, self.path) == self.expected)


class ListRequest(Struct, frozen=True):
    """The parsed query of a list request: its filters, sort order, page and selected fields."""

    filters: tuple[Predicate, ...]
    sort_path: tuple[str, ...] | None
    numeric: bool
    descending: bool
    limit: int
    offset: int
    fields: tuple[str, ...] | None

    @property
    def is_unfiltered_and_unsorted(self) -> bool:
        """Whether the request neither filters nor sorts, so that only the items on its page need to be built."""
        return not self.filters and self.sort_path is None

    @property
    def used_fields(self) -> frozenset[str] | None:
        """The top-level fields that the query returns, filters or sorts by; None if it returns all."""
        if self.fields is None:
            return None
        paths = [each.path for each in self.filters if isinstance(each, EqualityFilter)]
        paths += [self.sort_path] if self.sort_path else []
        return frozenset({*(name.partition(".")[0] for name in self.fields), *(path[0] for path in paths)})

    def select_page[S](self, sources: Sequence[S]) -> Sequence[S]:
        """Return the requested page of `sources`, for a request that is `is_unfiltered_and_unsorted`."""
        ordered = sources[::-1] if self.descending else sources
        return ordered[self.offset : self.offset + self.limit]

    def list_filter_values(self, field: str) -> list[Any]:
        """Return the values that the request's equality filters require for `field`."""
        return [each.expected for each in self.filters if isinstance(each, EqualityFilter) and each.path == (field,)]

    def drop_filters(self, field: str) -> ListRequest:
        """Return a copy of the request without the filters on `field`."""
        kept = (each for each in self.filters if not (isinstance(each, EqualityFilter) and each.path == (field,)))
        return msgspec.structs.replace(self, filters=tuple(kept))

    def matches_filters(self, item: Any) -> bool:
        return all(passes(item) for passes in self.filters)


def read(query: Query, listing: ListEndpointSpec, selector: FilterNameResolver | None = None) -> ListRequest:
    """Parse and validate the list parameters in `query` for `listing`.

    `selector` resolves the rows that filters name, as in ``?app=web``. Without it, a name matches in every namespace.

    Raises:
        InvalidRequest: a parameter is unknown or has an invalid value. The message names it.
    """
    order = query.text("order")
    if order not in (None, "asc", "desc"):
        raise InvalidRequest(f"parameter 'order': expected asc or desc, got {order!r}")
    sort = _parse_sort_field(query, listing)
    limit = query.integer("limit", least=1, most=MAX_LIMIT)
    fields = parse_selected_fields(query, listing.item)
    return ListRequest(
        filters=tuple(_parse_filters(query, listing, selector)),
        sort_path=None if sort is None else sort.path,
        numeric=sort is not None and sort.kind in (int, float, bool),
        descending=order == "desc",
        limit=DEFAULT_LIMIT if limit is None else limit,
        offset=query.integer("offset") or 0,
        fields=fields,
    )


def make_page(page: list[Any], total: int, request: ListRequest, listing: ListEndpointSpec) -> dict[str, Any]:
    """Return the response data for one `page` of a list, which starts at `request.offset` of `total` items."""
    limit, offset = request.limit, request.offset
    if request.fields is not None:
        page = select_fields(page, request.fields, listing.item)
    return {
        listing.key: page,
        "total": total,
        "pagination": Pagination(
            total=total,
            limit=limit,
            offset=offset,
            next_offset=offset + limit if offset + limit < total else None,
            prev_offset=max(0, offset - limit) if offset > 0 else None,
        ),
    }


def sort_items(items: list[Any], request: ListRequest) -> list[Any]:
    """Return the items in the requested order. Items without the field come last."""
    path = request.sort_path
    if path is None:
        return items[::-1] if request.descending else items
    keyed = [(_get_value_at_path(item, path), item) for item in items]
    having = [(value if request.numeric else str(value), item) for value, item in keyed if value is not None]
    having.sort(key=lambda pair: pair[0], reverse=request.descending)
    return [item for _, item in having] + [item for value, item in keyed if value is None]


def _parse_filters(query: Query, listing: ListEndpointSpec, selector: FilterNameResolver | None) -> Iterator[Predicate]:
    namespaced = "namespace" in map_filterable_fields(listing.item)
    for name, text in query.values.items():
        if name in _NON_FILTER_PARAMETERS:
            continue
        target = _find_filterable_field(listing.item, listing.aliases.get(name, name))
        if target is None:
            raise InvalidRequest(f"unknown parameter {name!r}; filters are: {', '.join(_list_filter_names(listing))}")
        if namespaced:
            namespace, text = _split_namespace(target.path, text, selector)
            if namespace is not None:
                yield EqualityFilter(("namespace",), namespace)
        yield EqualityFilter(target.path, _parse_filter_value(name, text, target.kind))


def _split_namespace(path: tuple[str, ...], text: str, selector: FilterNameResolver | None) -> tuple[str | None, str]:
    """Split a filter's `text` into the namespace that it selects, or None, and the field's value."""
    if path == ("name",):
        return split(text)
    tables = REFERENCES.get(path[0]) if len(path) == 1 else None
    return (None, text) if tables is None or selector is None else selector.resolve_filter_name(tables, text)


def _parse_sort_field(query: Query, listing: ListEndpointSpec) -> _FilterableField | None:
    name = query.text("sort")
    if name is None:
        return None
    target = _find_filterable_field(listing.item, listing.aliases.get(name, name))
    if target is None:
        names = ", ".join(_list_filter_names(listing))
        raise InvalidRequest(f"parameter 'sort': unknown field {name!r}; there are: {names}")
    return target


def _list_filter_names(listing: ListEndpointSpec) -> list[str]:
    fields = map_filterable_fields(listing.item)
    return sorted({*listing.aliases, *(f"{name}.<key>" if each.open else name for name, each in fields.items())})


def parse_selected_fields(query: Query, item: type[Struct]) -> tuple[str, ...] | None:
    """Return the fields of `item` that `query` selects, or None for all fields. Raises InvalidRequest."""
    if FIELDS.name not in query.values:
        return None
    if not (wanted := query.parse_comma_list(FIELDS.name)):
        raise InvalidRequest("parameter 'fields': expected names, separated by commas")
    known = _list_selectable_field_names(item)
    for name in wanted:
        if name not in known and _find_filterable_field(item, name) is None:
            raise InvalidRequest(f"parameter 'fields': unknown field {name!r}; there are: {', '.join(sorted(known))}")
    return wanted


def select_fields(page: list[Any], wanted: Sequence[str], item: type[Struct]) -> list[dict[str, Any]]:
    """Reduce each item of `page` to the `wanted` fields."""
    steps = [_split_field_path(name, item) for name in wanted]
    return [_pick_fields(msgspec.to_builtins(entry), steps) for entry in page]


@cache
def _list_selectable_field_names(item: type[Struct]) -> frozenset[str]:
    """Return every name that the `fields` parameter accepts, including Structs, lists and fields inside lists."""

    def walk(annotation: Any, prefix: str) -> Iterator[str]:
        annotation = _unwrap_annotation(annotation)
        if typing.get_origin(annotation) in (list, tuple):
            annotation = _unwrap_annotation(typing.get_args(annotation)[0])
        if isinstance(annotation, type) and issubclass(annotation, Struct):
            for info in msgspec.structs.fields(annotation):
                yield prefix + info.encode_name
                yield from walk(info.type, f"{prefix}{info.encode_name}.")

    return frozenset(walk(item, ""))


def _split_field_path(name: str, item: type[Struct]) -> tuple[str, ...]:
    key = None if name in _list_selectable_field_names(item) else _find_filterable_field(item, name)
    return key.path if key else tuple(name.split("."))


def _pick_fields(entry: dict[str, Any], steps: Sequence[tuple[str, ...]]) -> dict[str, Any]:
    picked: dict[str, Any] = {}
    for path in steps:
        _copy_field_at_path(entry, path, picked)
    return picked


def _copy_field_at_path(source: Any, path: tuple[str, ...], into: dict[str, Any]) -> None:
    head, rest = path[0], path[1:]
    if head not in source:
        return
    value = source[head]
    if not rest or value is None:
        into[head] = value
    elif isinstance(value, list):
        # All selected fields of an element go into the same new element.
        elements = into.setdefault(head, [{} for _ in value])
        for element, target in zip(value, elements, strict=True):
            _copy_field_at_path(element, rest, target)
    else:
        _copy_field_at_path(value, rest, into.setdefault(head, {}))
