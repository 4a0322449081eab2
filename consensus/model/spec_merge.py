"""Compares and merges specs field by field, as Kubernetes' strategic merge does.

A spec is split into its fields, maps into their entries, and the lists in `_LIST_KEYS` into their items. Everything
else, including an item, is one value. So two changes conflict only if they have the same `Path`, and a merge never
combines parts of two health checks or of two routes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping
from operator import attrgetter
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import asdict, replace

from consensus.model.container_settings import ContainerSettings
from consensus.model.mounts import DataMount
from consensus.model.resources import Resources

T = TypeVar("T")
C = TypeVar("C", bound=ContainerSettings)
Path = tuple[Hashable, ...]
"""The place of a value, such as ``("env", "DEBUG")``. An item's key is a pair: its identity and its occurrence."""
_ABSENT: Any = object()


def _identify_mount(mount: DataMount) -> Hashable:
    return ("env", mount.env) if mount.env else ("file", mount.target or mount.name)


_UNORDERED_KEYS: Mapping[str, Callable[[Any], Hashable]] = {
    **dict.fromkeys(("volumes", "binds", "scratch", "data_directories"), attrgetter("mount_path")),
    **dict.fromkeys(("secrets", "configs"), _identify_mount),
    "ports": attrgetter("container_port", "protocol", "service", "service_port"),
    "routes": attrgetter("key"),
    "depends_on": attrgetter("app"),
}
_LIST_KEYS: Mapping[str, Callable[[Any], Hashable]] = {
    **_UNORDERED_KEYS,
    **dict.fromkeys(("sidecars", "init_containers"), attrgetter("name")),
}


def _split(path: Path, value: Any) -> dict[Hashable, Any] | None:
    """Return the parts of a value by their keys; None if it is merged as a whole."""
    if isinstance(value, ContainerSettings | Resources):
        value = asdict(value)
    if isinstance(value, dict):
        entries: dict[Any, Any] = value
        return entries
    if isinstance(value, list) and path and (identify := _LIST_KEYS.get(str(path[-1]))) is not None:
        seen, items = Counter[Hashable](), dict[Hashable, Any]()
        for item in value:
            key = identify(item)
            items[key, seen[key]] = item
            seen[key] += 1
        return items
    return None


def _split_all(path: Path, *values: Any) -> list[dict[Hashable, Any]] | None:
    if len(set(map(type, values))) > 1:
        return None
    parts = [each for value in values if (each := _split(path, value)) is not None]
    return parts or None


def list_differences(old: object, new: object, path: Path = ()) -> Iterator[Path]:
    """Yield the paths at which two specs differ. The order of keyed items is no difference."""
    if old == new:
        return
    if (parts := _split_all(path, old, new)) is None:
        yield path
        return
    before, after = parts
    for key in before | after:
        yield from list_differences(before.get(key, _ABSENT), after.get(key, _ABSENT), (*path, key))


def apply_changes(target: T, old: T, new: T, accepts: Callable[[Path, bool], bool], path: Path = ()) -> T:
    """Return `target` with the changes that lead from `old` to `new`.

    `accepts` decides on each change. It gets the path, and whether `target` has a third value there.
    """
    if old == new or target == new:
        return target
    if (parts := _split_all(path, target, old, new)) is None:
        return new if accepts(path, target != old) else target
    own, before, after = parts
    merged = {
        key: apply_changes(
            own.get(key, _ABSENT), before.get(key, _ABSENT), after.get(key, _ABSENT), accepts, (*path, key)
        )
        for key in own | after | before
    }
    kept: Any = {key: value for key, value in merged.items() if value is not _ABSENT}
    result: Any = replace(target, **kept) if isinstance(target, Struct) else kept
    return list(result.values()) if isinstance(target, list) else result  # type: ignore[return-value]


def sort_keyed_lists(container: C) -> C:
    """Return a container whose mounts, ports, routes and dependencies, whose order has no meaning, are sorted."""
    lists = {name: items for name in _UNORDERED_KEYS if len(items := getattr(container, name, ())) > 1}
    return replace(container, **{name: sorted(items, key=repr) for name, items in lists.items()})


def name_field(path: Path) -> str:
    """Return the name of a path for messages: the field, or ``env.NAME`` for a variable."""
    return f"env.{path[1]}" if path[0] == "env" else str(path[0])
