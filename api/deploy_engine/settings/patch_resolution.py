"""Resolves a request's `edit`, `patch` and `unset` into changes to a service's stored settings. Does no I/O.

Variables, routes, resource limits and the replica count have dedicated places in the settings, with their own rules for
secrets and access guards. A patch of these fields is therefore translated into the request's older, dedicated fields,
so that each value is stored in only one place.
"""

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, convert_or_note
from api.deploy_engine.settings.patch import ServiceChange, SpecEdit, StackSettingsChange
from api.http.errors import InvalidRequest, NotFound
from consensus.apply.manual_changes import strip_cluster_filled_fields
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import HttpRoute
from consensus.model.job import JobSpec
from consensus.model.spec_merge import Path, list_differing_paths, make_env_mount_key
from consensus.model.spec_patch import (
    IDENTITY_FIELDS,
    PatchEntry,
    format_dotted_path,
    format_patch,
    get_value_at_path,
    matches_dotted_name,
    parse_patch,
)
from consensus.model.stack_rendering import StoredSource
from consensus.model.stack_settings import ServiceSettings, StackSettings


def resolve_field_edits(
    body: StackSettingsChange, settings: StackSettings, source: StoredSource
) -> StackSettingsChange:
    """Return the request with `edit` resolved, and with `patch` and `unset` naming individual stored entries.

    Raises `ApiError` if the request is invalid.
    """
    services, specs = dict(body.services), source.apps | source.jobs
    for name, change in body.services.items():
        if change.patch or change.unset or change.edit is not None:
            own = settings.get_service(name)
            base = None if own.extends else own.spec or specs.get(name)
            services[name] = _resolve_service_change(f"services.{name}", change, own, base)
    return replace(body, services=services)


def _resolve_service_change(
    place: str, change: ServiceChange, own: ServiceSettings, base: AppSpec | JobSpec | None
) -> ServiceChange:
    saved = [each.path for each in own.list_field_overrides()]
    for name in (name for name in change.unset if not any(matches_dotted_name(path, name) for path in saved)):
        known = ", ".join(map(format_dotted_path, saved[:30])) or "none"
        raise NotFound(f"{place}.unset: there is no setting {name[:300]!r}; the service has these: {known}")
    unset = {path for path in saved if any(matches_dotted_name(path, name) for name in change.unset)}
    entries = parse_patch(change.patch) if change.edit is None else _diff_spec_edit(f"{place}.edit", change.edit)
    secret: dict[Path, Path] = {("secrets", make_env_mount_key(key)): ("env", key) for key in own.variables}
    kept = []
    for each in entries:
        if each.value is not None:
            kept.append(each)
            continue
        outer = secret.get(each.path, each.path)
        replaced = {path for path in saved if path[: len(outer)] == outer}
        unset |= replaced
        # If the value came only from a setting, do not store its removal: that would hide what the files add there
        # later.
        is_only_saved = bool(replaced) and base is not None and get_value_at_path(base, each.path) in (None, [], {})
        if not is_only_saved and each.path != ("replicas",):
            kept.append(each)

    values: dict[str, dict[str, Any]] = {"env": {}, "resources": {}, "routes": {}, "replicas": {}}
    stored, patch = {each.path for each in own.patch}, []
    for path in unset - stored:
        values[path[0]][path[-1]] = None
    for each in kept:
        if each.path[0] in values and each.value is not None:
            values[each.path[0]][each.path[-1]] = each.value
        else:
            patch.append(each)
    routes = [msgspec.convert(each, HttpRoute) for each in values["routes"].values() if each is not None]
    return replace(
        change,
        variables=values["env"] | change.variables,
        resources=values["resources"] | change.resources,
        routes=[*routes, *change.routes],
        replicas=values["replicas"].get("replicas", change.replicas),
        patch=format_patch(patch),
        unset=sorted(format_dotted_path(path) for path in unset if path in stored or path[0] == "routes"),
        edit=None,
    )


def _diff_spec_edit(place: str, edit: SpecEdit) -> list[PatchEntry]:
    before, after = _read_spec(f"{place}.before", edit.before), _read_spec(f"{place}.after", edit.after)
    if type(before) is not type(after):
        raise InvalidRequest(f"{place}.after: expected the same kind as `before`; use `patch` to set a schedule")
    if isinstance(after, AppSpec) and isinstance(before, AppSpec) and (after.is_global or after.autoscale is not None):
        after = replace(after, replicas=before.replicas)
    paths = (path for path in list_differing_paths(before, after) if path[0] not in IDENTITY_FIELDS)
    return [PatchEntry(path, get_value_at_path(after, path)) for path in paths]


def _read_spec(place: str, given: Mapping[str, Any]) -> AppSpec | JobSpec:
    notes: list[DeployNote] = []
    is_job = given.get("kind") == "job" or not given.keys().isdisjoint(_ONLY_OF_JOBS)
    spec = convert_or_note(given, JobSpec, place, notes) if is_job else convert_or_note(given, AppSpec, place, notes)
    if spec is None:
        raise InvalidRequest(str(notes[0]))
    return strip_cluster_filled_fields(spec)


_ONLY_OF_JOBS = frozenset(JobSpec.__struct_fields__).difference(AppSpec.__struct_fields__)
