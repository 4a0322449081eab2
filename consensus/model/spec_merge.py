"""Field-by-field diff and three-way merge of specs, like Kubernetes' strategic merge.

A spec is split into fields, maps into entries, and the lists in `_LIST_KEYS` into items. Everything else, including a
list item, is treated as a single value. Two changes therefore conflict only if they have the same `Path`, and a merge
never mixes parts of two health checks or two routes.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from operator import attrgetter
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from consensus.model.app_spec import Port
from consensus.model.container_resources import Resources
from consensus.model.container_settings import ContainerSettings
from consensus.model.http_route import HttpRoute
from consensus.model.mounts import DataMount

Path = tuple[str, ...]
"""The location of a value in a spec, such as ``("env", "DEBUG")``.

List items with duplicate keys get the suffixes ``#2``, ``#3`` and so on. Stack settings store paths, so the keys must
not change.
"""
MOUNT_FIELDS = ("volumes", "binds", "scratch")
SIDE_FIELDS = ("sidecars", "init_containers")
_ABSENT: Any = sentinel("_ABSENT")


def make_env_mount_key(variable: str) -> str:
    """Return the merge key of a secret or config that is provided as an environment variable."""
    return f"env:{variable}"


def make_route_key(route: HttpRoute) -> str:
    """Return the merge key of a route: its domain and path, prefixed with ``=`` if the route is exact."""
    return "=" * route.exact + route.domain + ("" if route.path == "/" else route.path)


def _make_mount_key(mount: DataMount) -> str:
    return make_env_mount_key(mount.env) if mount.env else mount.target or mount.name


def _make_port_key(port: Port) -> str:
    service = f"@{port.service or ''}:{port.service_port or ''}" if port.service or port.service_port else ""
    return f"{port.container_port}/{port.protocol}{service}"


_UNORDERED_KEYS: Mapping[str, Callable[[Any], str]] = {
    **dict.fromkeys((*MOUNT_FIELDS, "data_directories"), attrgetter("mount_path")),
    **dict.fromkeys(("secrets", "configs"), _make_mount_key),
    "ports": _make_port_key,
    "routes": make_route_key,
    "depends_on": attrgetter("app"),
}
_LIST_KEYS: Mapping[str, Callable[[Any], str]] = {**_UNORDERED_KEYS, **dict.fromkeys(SIDE_FIELDS, attrgetter("name"))}


def is_keyed_list(field: str) -> bool:
    return field in _LIST_KEYS


def split_into_mergeable_parts(path: Path, value: Any) -> dict[str, Any] | None:
    """Split a value into its parts by key. Return None if the value is merged as a whole."""
    if isinstance(value, ContainerSettings | Resources):
        value = asdict(value)
    if isinstance(value, dict):
        entries: dict[Any, Any] = value
        return entries
    if isinstance(value, list) and path and (identify := _LIST_KEYS.get(path[-1])) is not None:
        seen, items = Counter[str](), dict[str, Any]()
        for item in value:
            key = identity = identify(item)
            while key in items:
                seen[identity] += 1
                key = f"{identity}#{seen[identity] + 1}"
            items[key] = item
        return items
    return None


def _split_comparable_values(path: Path, *values: Any) -> list[dict[str, Any]] | None:
    if len(set(map(type, values))) > 1:
        return None
    parts = [each for value in values if (each := split_into_mergeable_parts(path, value)) is not None]
    return parts or None


def list_differing_paths(old: object, new: object, path: Path = ()) -> Iterator[Path]:
    """Yield the paths at which two specs differ, ignoring the order of keyed list items."""
    if old == new:
        return
    if (parts := _split_comparable_values(path, old, new)) is None:
        yield path
        return
    before, after = parts
    for key in before | after:
        yield from list_differing_paths(before.get(key, _ABSENT), after.get(key, _ABSENT), (*path, key))


def merge_three_way[T](target: T, old: T, new: T, accepts: Callable[[Path, bool], bool], path: Path = ()) -> T:
    """Apply the changes between `old` and `new` to `target`, and return the result.

    `accepts` is called for each change with the path and a conflict flag, which is true if `target` differs from both
    `old` and `new` at that path.
    """
    if old == new or target == new:
        return target
    if (parts := _split_comparable_values(path, target, old, new)) is None:
        return new if accepts(path, target != old) else target
    own, before, after = parts
    merged = {
        key: merge_three_way(
            own.get(key, _ABSENT), before.get(key, _ABSENT), after.get(key, _ABSENT), accepts, (*path, key)
        )
        for key in (_interleave_keys(own, after) if isinstance(target, list) else own | after | before)
    }
    kept: Any = {key: value for key, value in merged.items() if value is not _ABSENT}
    result: Any = replace(target, **kept) if isinstance(target, Struct) else kept
    return list(result.values()) if isinstance(target, list) else result  # type: ignore[return-value]


def _interleave_keys(own: Mapping[str, Any], other: Mapping[str, Any]) -> list[str]:
    """Return the keys of `own`, with each further key of `other` ahead of the shared key that follows it there.

    An item whose key changes thus keeps its position. Health checks use the first port, and init containers run in
    order.
    """
    ahead, added = dict[str, list[str]](), list[str]()
    for key in other:
        if key in own:
            ahead[key], added = added, []
        else:
            added.append(key)
    return [*(each for key in own for each in (*ahead.get(key, ()), key)), *added]


def sort_keyed_lists[C: ContainerSettings](container: C) -> C:
    """Return the container with its order-independent lists sorted: mounts, ports, routes and dependencies."""
    lists = {name: items for name in _UNORDERED_KEYS if len(items := getattr(container, name, ())) > 1}
    return replace(container, **{name: sorted(items, key=repr) for name, items in lists.items()})


def format_field_name(path: Path) -> str:
    """Format a path for messages: the top-level field's name, or ``env.NAME`` for a variable."""
    return f"env.{path[1]}" if path[0] == "env" else path[0]
