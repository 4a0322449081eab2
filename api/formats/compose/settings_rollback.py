"""What a rollback does with the settings of a stack."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.secret_rows import find_secret
from api.deploy_engine.settings_merge import SettingsMerge
from api.deploy_engine.settings_store import (
    find_git_config,
    load_deployed,
    load_first,
    load_settings,
    plan_settings,
    rely_on_settings,
)
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats.compose.settings_change import describe_running
from api.formats.compose.stored_files import load_files
from api.views.stack import find_files_secret
from consensus.log.features import STACK_SETTINGS
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_settings import SETTINGS_SECRET, StackSettings, Variable
from consensus.queries.authors import find_author_rights
from consensus.queries.stack_deploys import find_newest_deploy
from consensus.store.state import State


class RestoredSettings(Struct, frozen=True):
    """The objects to roll back to, and the operations that store their settings, by title.

    Attributes:
        sized: the apps whose replica count a setting decides now or decided then.
        settings: what `operations` store for a requested rollback; None if the stack has no settings.
    """

    objects: ReplacedObjects
    operations: Mapping[str, Operation] = {}
    warnings: list[str] = []
    sized: frozenset[str] = frozenset()
    settings: StackSettings | None = None


async def restore_settings(call: Call, stack: str, objects: ReplacedObjects, *, is_requested: bool) -> RestoredSettings:
    """Plan the settings for a rollback to `objects`. Raises ApiError.

    The rollback of a failed deploy restores all settings. One that a person requests restores the variables, limits and
    replica counts, and keeps today's domains, guards and added services.
    """
    state, version = call.state, objects.settings_version
    row = find_secret(state, stack, SETTINGS_SECRET)
    if state.feature_level < STACK_SETTINGS or stack in state.previews or not (row or find_git_config(state, stack)):
        return RestoredSettings(objects)
    if (earlier := await _load_earlier(call, stack, objects)) is None:
        return RestoredSettings(objects, warnings=["the earlier settings are no longer stored, so today's are kept"])
    applied = load_deployed(call, stack)
    if not is_requested:
        return await _restore_all(call, stack, objects, applied, earlier)
    rely_on_settings(call, stack, earlier, version)
    rely_on_settings(call, stack, applied)
    objects, settings, notes = await trio.to_thread.run_sync(_keep_additions, state, stack, objects, applied, earlier)
    present = load_settings(call, stack)
    operations = plan_settings(call, stack, settings)
    changed = ", ".join(_describe_variables(present, settings))
    sized = {name for each in (applied, settings) for name, own in each.services.items() if own.replicas is not None}
    warnings = [f"the rollback changes these variables: {changed}"] * bool(changed)
    return RestoredSettings(objects, operations, [*warnings, *notes], frozenset(sized), settings)


async def list_changed_variables(call: Call, stack: str, objects: ReplacedObjects) -> list[str]:
    """Return the variables whose values today differ from those of the deploy with `objects`. Raises ApiError."""
    earlier = await _load_earlier(call, stack, objects)
    return [] if earlier is None else list(_describe_variables(load_settings(call, stack), earlier))


async def _load_earlier(call: Call, stack: str, objects: ReplacedObjects) -> StackSettings | None:
    """Return the settings of the deploy with `objects`; None if they are unknown."""
    row, version = find_secret(call.state, stack, SETTINGS_SECRET), objects.settings_version
    if call.state.feature_level < STACK_SETTINGS or (version and (row is None or version not in row.versions)):
        return None
    if version:
        return load_deployed(call, stack, version)
    return await _recall_first(call, stack, load_deployed(call, stack), objects)


async def _recall_first(call: Call, stack: str, applied: StackSettings, objects: ReplacedObjects) -> StackSettings:
    """Return the settings of a deploy from before the first stored ones: none but the variables of a git stack."""
    variables, files_row = applied.first_git_variables, find_files_secret(call.state, stack)
    if find_git_config(call.state, stack) and files_row is not None and objects.files_version in files_row.versions:
        files = await load_files(call, stack, objects.files_version)
        variables = {name: files.environment.get(name, text) if files else text for name, text in variables.items()}
    first = load_first(call, stack)
    return replace(first, variables=first.variables | {name: Variable(text) for name, text in variables.items()})


async def _restore_all(
    call: Call, stack: str, objects: ReplacedObjects, applied: StackSettings, earlier: StackSettings
) -> RestoredSettings:
    row = find_secret(call.state, stack, SETTINGS_SECRET)
    if row is None:
        return RestoredSettings(objects)
    version = objects.settings_version
    failed = find_newest_deploy(call.state, stack)
    if not (failed and failed.source.settings):
        # A failed deploy of files has changed no variable.
        earlier = replace(earlier, variables=applied.variables, variables_secret=applied.variables_secret)
    rights = find_author_rights(call.state, row, version) if version else None
    return RestoredSettings(objects, plan_settings(call, stack, earlier, rights))


def _keep_additions(
    state: State, stack: str, objects: ReplacedObjects, applied: StackSettings, earlier: StackSettings
) -> tuple[ReplacedObjects, StackSettings, list[str]]:
    """Return `objects` and the `earlier` settings with today's routes, added services and databases, and warnings."""
    added = {name for name, each in applied.services.items() if each.spec is not None}
    removed = {name for name, each in earlier.services.items() if each.spec is not None} - added
    services = {
        name: applied.services[name]
        if name in added
        else replace(earlier.get_service(name), routes=applied.get_service(name).routes)
        for name in sorted({*earlier.services, *applied.services} - removed)
    }
    hidden = earlier.hidden | {name: each for name, each in applied.hidden.items() if name in added}
    settings = replace(earlier, services=services, hidden=hidden, retained_images=applied.retained_images)
    running = describe_running(state, stack)
    restored = {name: spec for name, spec in objects.apps.items() if name not in added | removed}
    apps = {name: spec for name, spec in {**running.apps, **restored}.items() if spec is not None}
    jobs = {name: spec for name, spec in {**running.jobs, **objects.jobs}.items() if spec is not None}
    merge = SettingsMerge(stack, replace(running, apps=apps, jobs=jobs), settings)
    for name in apps:
        merge.remove_routes(name, earlier if name in restored else applied)
    merge.add_routes()
    for name in list(merge.specs):
        merge.remove_connections(name, earlier if name in restored or name in objects.jobs else applied)
    merge.add_connections(list(merge.specs))
    merge.note_unused()
    wanted = merge.finish()
    assert wanted.settings is not None
    rerouted = {name: spec for name, spec in wanted.apps.items() if spec != apps[name]}
    reconnected = {name: spec for name, spec in wanted.jobs.items() if spec != jobs[name]}
    objects = replace(objects, apps=restored | rerouted, jobs=objects.jobs | reconnected)
    return objects, wanted.settings, list(map(str, merge.notes))


def _list_changed(old: Mapping[str, Variable], new: Mapping[str, Variable]) -> list[str]:
    return sorted(name for name in {*old, *new} if old.get(name) != new.get(name))


def _describe_variables(old: StackSettings, new: StackSettings) -> Iterator[str]:
    yield from _list_changed(old.variables, new.variables)
    for service in sorted({*old.services, *new.services}):
        names = _list_changed(old.get_service(service).variables, new.get_service(service).variables)
        yield from (f"{name} of {service}" for name in names)
