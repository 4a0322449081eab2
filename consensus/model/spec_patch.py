"""Kustomize-style merge patches for specs, which let stack settings override any field of a service.

A patch is a list of values with their paths. As in `spec_merge`, a path addresses a field, a map entry, an item of a
keyed list, or a field of a sidecar. Patches and merges therefore have the same granularity.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import FieldInfo, fields, replace

from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.image import pinned
from consensus.model.job import JobSpec
from consensus.model.regex_error_messages import reword_regex_error
from consensus.model.side_container import SideContainer
from consensus.model.spec_merge import MOUNT_FIELDS, SIDE_FIELDS, Path, is_keyed_list, split_into_mergeable_parts

IDENTITY_FIELDS = ("name", "namespace", "kind")
"""The fields that identify a service. A patch cannot change them."""
_SPECS = (AppSpec, JobSpec)


class PatchEntry(Struct, frozen=True):
    """One entry of a patch, with `value` in JSON form. None removes a map entry or list item, or resets a field."""

    path: Path
    value: Any = None


class InvalidPatch(ValueError):
    """A patch names an unknown field, or has a value of the wrong type."""

    def __init__(self, path: Path, message: str) -> None:
        super().__init__(message)
        self.path = path


def format_dotted_path(path: Path) -> str:
    """Return the dotted name by which users see and unset a path, such as ``volumes./app/uploads``."""
    return ".".join(path)


def matches_dotted_name(path: Path, name: str) -> bool:
    """Return whether the dotted `name` refers to `path` or to one of its parents."""
    return any(format_dotted_path(path[:length]) == name for length in range(1, len(path) + 1))


@cache
def _map_struct_fields_by_name(*kinds: type[Struct]) -> Mapping[str, FieldInfo]:
    return {each.name: each for kind in kinds for each in fields(kind)}


def _make_field_default(field: FieldInfo) -> Any:
    return field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()


def _convert(path: Path, value: Any, kind: Any) -> Any:
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        message, _, place = str(error).partition(" - at `$")
        message = reword_regex_error(message)
        inner = place.removesuffix("`").removeprefix("[...]").removeprefix(".")
        raise InvalidPatch((*path, inner) if inner else path, message[:1].lower() + message[1:]) from None


def parse_patch(patch: Mapping[str, Any]) -> list[PatchEntry]:
    """Parse a patch from its API form into a list of entries. Raises InvalidPatch.

    A keyed list is given either as a list of the items to set, or as a map from keys to items, in which null removes an
    item.
    """
    return list(_parse_patch_fields(patch, (), _map_struct_fields_by_name(*_SPECS)))


def _parse_patch_fields(patch: Mapping[str, Any], prefix: Path, known: Mapping[str, FieldInfo]) -> Iterator[PatchEntry]:
    for name, value in patch.items():
        path = (*prefix, name)
        if name not in known or name in IDENTITY_FIELDS:
            choices = ", ".join(sorted(known.keys() - IDENTITY_FIELDS))
            raise InvalidPatch((*prefix, name[:80]), f"expected one of the fields {choices}")
        field = known[name]
        if value is None and not field.required:
            yield PatchEntry(path)
        elif is_keyed_list(name):
            yield from _parse_keyed_list_items(path, value, field.type)
        elif isinstance(value, dict) and split_into_mergeable_parts(path, _make_field_default(field)) is not None:
            for key, entry in value.items():
                _convert(path, {} if entry is None else {key: entry}, field.type)
                yield PatchEntry((*path, key), entry)
        else:
            yield PatchEntry(path, msgspec.to_builtins(_convert(path, value, field.type)))


def _parse_keyed_list_items(path: Path, given: Any, kind: Any) -> Iterator[PatchEntry]:
    if not isinstance(given, dict):
        items = split_into_mergeable_parts(path, _convert(path, given, kind)) or {}
        yield from (PatchEntry((*path, key), msgspec.to_builtins(item)) for key, item in items.items())
        yield from [PatchEntry(path)] * (not items)
        return
    for key, value in given.items():
        if value is None:
            yield PatchEntry((*path, key))
        elif path[-1] in SIDE_FIELDS and isinstance(value, dict) and "name" not in value:
            yield from _parse_patch_fields(value, (*path, key), _map_struct_fields_by_name(SideContainer))
        else:
            [(own, item)] = (split_into_mergeable_parts(path, _convert((*path, key), [value], kind)) or {}).items()
            if own not in (key, key.rpartition("#")[0]):
                raise InvalidPatch((*path, key), f"expected the key {own[:300]!r} for this item")
            yield PatchEntry((*path, key), msgspec.to_builtins(item))


def format_patch(entries: Iterable[PatchEntry]) -> dict[str, Any]:
    """Convert patch entries to the nested API form. No entry's path may be a prefix of another's."""
    patch: dict[str, Any] = {}
    for each in entries:
        inner = patch
        for key in each.path[:-1]:
            inner = inner.setdefault(key, {})
        inner[each.path[-1]] = each.value
    return patch


def combine_patches(old: Iterable[PatchEntry], new: Iterable[PatchEntry]) -> tuple[PatchEntry, ...]:
    """Return a patch equivalent to `old` followed by `new`. Parent paths come before their children."""
    added = {each.path: each for each in new}
    kept = (each for each in old if not any(each.path[: i + 1] in added for i in range(len(each.path))))
    # The sort is stable, because the order of sidecars and init containers matters.
    return tuple(sorted([*kept, *added.values()], key=lambda each: (each.path[0], len(each.path))))


def get_value_at_path(container: ContainerSettings, path: Path) -> Any:
    """Return the value at `path` in JSON form, or None if there is none."""
    value: Any = container
    for length, key in enumerate(path):
        value = (split_into_mergeable_parts(path[:length], value) or {}).get(key)
    return msgspec.to_builtins(value)


def list_overridden_paths(container: ContainerSettings, entries: Iterable[PatchEntry]) -> Iterator[Path]:
    """Yield the paths at which the patch overrides an existing value that is not the default."""
    known = _map_struct_fields_by_name(type(container))
    for each in (each for each in entries if each.value is not None and each.path[0] in known):
        is_default = getattr(container, each.path[0]) == _make_field_default(known[each.path[0]])
        if not is_default and get_value_at_path(container, each.path) not in (None, each.value):
            yield each.path


def apply_patch[C: ContainerSettings](container: C, entries: Iterable[PatchEntry]) -> tuple[C, list[Path]]:
    """Apply a patch, and return the patched container and the paths that could not be applied.

    A path cannot be applied if the container lacks it, such as an app-only field in a job.
    """
    by_field: dict[str, list[PatchEntry]] = {}
    for each in entries:
        by_field.setdefault(each.path[0], []).append(each)
    known, changes, unused = _map_struct_fields_by_name(type(container)), dict[str, Any](), list[Path]()
    for name, own in by_field.items():
        if name in known:
            changes[name] = _patch_field(getattr(container, name), known[name], own, unused)
        else:
            unused += (each.path for each in own if each.value is not None)
    image = getattr(container, "image", "")
    if digest := changes.pop("image_digest", ""):
        # Put the digest in the image name, so that the digest is not also applied to the stack's stored source or to
        # other services with the same tag.
        changes["image"] = pinned(changes.get("image", image).partition("@")[0], digest)
    if changes.get("image", image) != image:
        changes = {"image_digest": "", "image_architectures": []} | changes
    return _drop_conflicting_mounts(replace(container, **changes), by_field), unused


def _patch_field(value: Any, field: FieldInfo, entries: list[PatchEntry], unused: list[Path]) -> Any:
    if len(entries[0].path) == 1:
        whole, *entries = entries
        value = _make_field_default(field) if whole.value is None else msgspec.convert(whole.value, field.type)
    if not entries:
        return value
    if not is_keyed_list(field.name):
        merged = msgspec.to_builtins(value) | {each.path[1]: each.value for each in entries}
        return msgspec.convert({key: each for key, each in merged.items() if each is not None}, field.type)
    items = split_into_mergeable_parts((field.name,), value) or {}
    for each in entries:
        key, inner = each.path[1], each.path[2:]
        if not inner and each.value is None:
            items.pop(key, None)
        elif not inner:
            [items[key]] = msgspec.convert([each.value], field.type)
        elif key in items:
            items[key], _ = apply_patch(items[key], [PatchEntry(inner, each.value)])
        else:
            unused.append(each.path)
    return list(items.values())


def _drop_conflicting_mounts[C: ContainerSettings](container: C, entries: Mapping[str, list[PatchEntry]]) -> C:
    """Remove mounts of other kinds from the container paths at which the patch adds a mount."""
    owners = {each.path[1]: name for name in MOUNT_FIELDS for each in entries.get(name, ()) if each.value is not None}
    if not owners:
        return container
    mounts = {
        name: [each for each in getattr(container, name) if owners.get(each.mount_path, name) == name]
        for name in MOUNT_FIELDS
    }
    anonymous = [path for path in container.anonymous_volumes if path not in owners]
    return replace(container, anonymous_volumes=anonymous, **mounts)
