"""Convert the flags of ``hivemind set`` to a patch of a stack service's settings."""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import click

from consensus.model.health_check import AUTO_HOST, AUTO_HOST_HEADER
from consensus.model.spec_merge import is_keyed_list
from consensus.model.spec_patch import (
    InvalidPatch,
    PatchEntry,
    combine_patches,
    format_dotted_path,
    format_patch,
    parse_patch,
)
from hivemind.cli.specs.app_spec import make_deploy_body
from hivemind.cli.specs.route_syntax import parse_route
from hivemind.cli.specs.strategy_options import make_strategy_body

_MERGED_BY_FLAGS = ("health_check", "restart", "autoscale", "image_updates", "logging")
"""The fields whose current values must be merged into the patch.

A patch replaces such a field entirely, while a flag changes only a part of it.
"""


def make_service_change(
    current: Mapping[str, Any],
    *,
    extends: str | None,
    schedule: str | None,
    redirects: Sequence[str],
    fields: Sequence[str],
    removals: Sequence[str],
    domains: Sequence[str],
    env_rm: Sequence[str],
    **options: Any,
) -> dict[str, Any]:
    """Build the `ServiceChange` request body from the flags. Raises click.UsageError.

    `current` is the service's running spec, if it has one.
    """
    patch = _make_patch_from_spec_flags(current, options) | ({} if schedule is None else {"schedule": schedule})
    entries = _parse_patch_for_flag("the flags", patch)
    entries += (PatchEntry(("env", name)) for name in env_rm)
    for name in removals:
        entries += _parse_patch_for_flag("--remove", _make_nested_patch(name, None))
    for text in fields:
        entries += _parse_field_flag(text)
    known = {(each["domain"], each.get("path", "/")): each for each in current.get("routes") or ()}
    routes = [parse_route("--domain", text) for text in domains]
    routes = [known.get((each["domain"], each.get("path", "/")), {}) | each for each in routes]
    entries = list(combine_patches((), entries))
    paths = {each.path for each in entries}
    if outer := next((each.path[0] for each in entries if each.path[1:] and each.path[:1] in paths), None):
        raise click.UsageError(f"expected flags that either remove {outer} or change its entries, got both")
    change = {"extends": extends, "patch": format_patch(entries), "routes": [*routes, *map(_parse_redirect, redirects)]}
    return {key: value for key, value in change.items() if value}


def _make_patch_from_spec_flags(current: Mapping[str, Any], options: dict[str, Any]) -> dict[str, Any]:
    strategy = make_strategy_body(options)
    required = {"name": "-", "image": "-"}

    def read(base: Mapping[str, Any]) -> dict[str, Any]:
        return make_deploy_body(None, base={**required, **base}, name=None, domains=(), env_rm=(), **options)

    given = {field: value for field, value in read({}).items() if required.get(field) != value or value is None}
    merged = read({field: current[field] for field in _MERGED_BY_FLAGS if current.get(field)})
    patch = given | {field: merged[field] for field in _MERGED_BY_FLAGS if field in given}
    if "http" in given.get("health_check", ()):
        patch["health_check"]["http"]["headers"] = {AUTO_HOST_HEADER: AUTO_HOST}
    patch |= {"database": None} if options["database"] == "off" else {}
    return patch | ({} if strategy is None else {"update_strategy": strategy})


def _make_nested_patch(name: str, value: Any) -> dict[str, Any]:
    field, dot, key = name.partition(".")
    return {field.replace("-", "_"): {key: value} if dot else value}


def _parse_patch_for_flag(place: str, patch: Mapping[str, Any]) -> list[PatchEntry]:
    try:
        return parse_patch(patch)
    except InvalidPatch as error:
        raise click.UsageError(f"{place}: {format_dotted_path(error.path)}: {error}") from None


def _parse_field_flag(text: str) -> list[PatchEntry]:
    """Parse ``FIELD=VALUE``.

    The value is JSON if the field accepts that, and otherwise a string, as in ``user=1000``.
    """
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise click.UsageError(f"--field: expected FIELD=VALUE, got {text[:80]!r}")
    with suppress(ValueError):
        parsed = json.loads(value)
        if isinstance(parsed, dict | list) and (is_keyed_list(name.partition(".")[0]) or "." not in name):
            return _parse_patch_for_flag("--field", _make_nested_patch(name, parsed))
        return parse_patch(_make_nested_patch(name, parsed))
    return _parse_patch_for_flag("--field", _make_nested_patch(name, value))


def _parse_redirect(text: str) -> dict[str, Any]:
    source, _, target = text.partition("=")
    if not (source and target):
        raise click.UsageError(f"--redirect: expected FROM=TO, such as www.example.com=example.com, got {text[:80]!r}")
    scheme = "" if "://" in target else "http://" if source.startswith("http://") else "https://"
    return parse_route("--redirect", source) | {"redirect": scheme + target}
