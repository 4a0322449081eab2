"""Applies changed stack variables to a project that a client has already interpolated.

The stored files are read with the old and the new variables, and only the difference is applied. So whatever the
client added stays: built images, folders, its own paths and its flags.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
from msgspec import Struct

from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import MARKER, PUBLIC_PREFIXES, name_image
from api.formats.compose.reading import read_project
from api.http.errors import InvalidRequest

_MISSING = object()


class Reread(Struct, frozen=True):
    """A project with the old and the new variables. `rebuilt`: the services whose build arguments differ."""

    old: dict[str, Any]
    new: dict[str, Any]
    rebuilt: list[str]


def reread(
    stack: str,
    present: Mapping[str, Collection[str]],
    old: tuple[ComposeFiles, Mapping[str, str]],
    new: tuple[ComposeFiles, Mapping[str, str]],
) -> Reread | None:
    """Return None if the files cannot be read on a node. This blocks.

    Raises:
        InvalidRequest: the files are invalid with the new variables.
    """

    def read(files: ComposeFiles, variables: Mapping[str, str]) -> tuple[dict[str, Any], dict[str, Any]]:
        document = read_project(
            stack, files, {**present, "images": (), "builds": ()}, stack_variables=variables
        ).compose
        arguments = {}
        for name, service in document["services"].items():
            if service.get("build"):
                service["image"] = name_image(stack, name, service)
                build = service.pop("build")
                arguments[name] = build.get("args")
                if build.get("dockerfile_inline", "").startswith(MARKER):
                    # The next deploy generates the Dockerfile with these as arguments.
                    arguments[name] = (arguments[name] or {}) | _select_public(variables)
        return document, arguments

    try:
        before, old_arguments = read(*old)
    except InvalidRequest:
        return None
    after, arguments = read(*new)
    return Reread(before, after, [name for name in arguments if arguments[name] != old_arguments.get(name)])


def _select_public(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in variables.items() if name.startswith(PUBLIC_PREFIXES)}


def apply_difference(target: Any, old: Any, new: Any) -> Any:
    """Return the JSON value `target` with the changes that lead from `old` to `new`."""
    if old == new:
        return target
    if target in (old, new):
        return new
    # Empty objects and lists are omitted.
    given = [each for each in (target, old, new) if each is not _MISSING]
    if all(isinstance(each, dict) for each in given):
        target, old, new = ({} if each is _MISSING else each for each in (target, old, new))
        keys = {**target, **new}
        merged = {key: apply_difference(*(each.get(key, _MISSING) for each in (target, old, new))) for key in keys}
        return {key: value for key, value in merged.items() if value is not _MISSING}
    if all(isinstance(each, list) and all(isinstance(item, dict) for item in each) for each in given):
        target, old, new = ([] if each is _MISSING else each for each in (target, old, new))
        if len(target) == len(old) == len(new):
            return list(map(apply_difference, target, old, new))
        kept, before, after = map(_index, (target, old, new))
        added = {key: item for key, item in after.items() if key not in before}
        return [item for key, item in (kept | added).items() if key in after or key not in before]
    return new


def _index(items: list[Any]) -> dict[bytes, Any]:
    return {msgspec.json.encode(item, order="deterministic"): item for item in items}
