"""Reconstructs the source and rendered specs of a stack last deployed by version 0.7.0 or a mixed cluster.

Newer deploys store the source (the specs as the stack's files define them) separately from the rendering (the specs
with the stack's settings applied). The old deploys stored only the resulting specs, and recorded in the settings which
values each setting had replaced. The import finds the last deploy that came from files, and removes the settings from
its specs. It stores and deploys nothing. The old format is released, so this module must not follow later changes to
the rendering rules.
"""

import fnmatch
import glob
from collections.abc import Collection, Iterator
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_password_mount
from api.deploy_engine.model.decrypted import NAME_PREFIX
from api.deploy_engine.model.secret_substitution import is_secret_variable_mount, list_used_secret_references
from api.deploy_engine.render.settings import without_variables
from api.deploy_engine.render.stack import convert_stored_source
from api.deploy_engine.settings.store import load_own_settings, load_settings_for_next_deploy, load_settings_version
from api.dispatch.call import Call
from api.specs.image_digest_pinning import ResolvedDigests
from api.stacks.source.stored_files import load_files
from api.stacks.source.stored_stack import StoredStackRenderer
from api.stacks.source.stored_variables import load_secret_variables
from api.views.stack import find_stack_files_secret
from consensus.apply.manual_changes import (
    list_changed_fields,
    strip_cluster_filled_fields,
    unpin_secret_and_config_versions,
)
from consensus.apply.stack_objects import capture_members_after_rollouts, list_stack_members
from consensus.log.feature_levels import STACK_SETTINGS
from consensus.model.app_spec import AppSpec, Port
from consensus.model.database_variables import omit_database_variables
from consensus.model.image_pin import digests_by_image
from consensus.model.job import JobSpec
from consensus.model.secret_references import EXPANDED_FIELDS, PREFIX, REFERENCE
from consensus.model.spec_merge import list_differing_paths, merge_three_way
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeploySource, StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import Rendering, StoredSource, Unapplied
from consensus.model.stack_settings import OverriddenFileValues, StackSettings
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.store.state import State

_SEARCHED_FIELDS = EXPANDED_FIELDS | {"sidecars", "init_containers"}


async def import_legacy_stack(
    call: Call, stack: str, target: ReplacedObjects | None, row: StackDeploy | None
) -> Rendering:
    """Reconstruct the rendering of a rollback `target`, or else of the running stack. Raises ApiError.

    `row` is the target's deploy, if known. The rendering of a new stack is empty.
    """
    # Reading the stored files must not limit the request to their author's permissions.
    if target is not None:
        return await _import_rollback_target(call.copy_for_next_command(), stack, target, row)
    # A preview uses production's settings, so it has no record of the values that they replaced.
    is_known = call.state.feature_level >= STACK_SETTINGS and stack not in call.state.previews
    if is_known and any(list_stack_members(call.state, table, stack) for table in ("apps", "jobs")):
        return await _import_running_stack(call.copy_for_next_command(), stack)
    return Rendering()


async def _import_running_stack(call: Call, stack: str) -> Rendering:
    """Reconstruct the rendering of the running stack. Raises ApiError.

    A value in a running spec counts as a manual change only if no deploy since the last successful deploy explains it.
    """
    state = call.state
    live, rows = capture_members_after_rollouts(state, stack, ReplacedObjects()), _list_deploys_not_undone(state, stack)
    current, start = find_current_deploy(state, stack), _find_last_deploy_from_files(rows)
    if rows:
        objects, origin, unsized = rows[start].objects, rows[start].source, rows[start].unsized
    else:
        objects, origin = (live, DeploySource()) if current is None else (current.objects, current.source)
        unsized = tuple(objects.apps)
    source = await _import_source(call, stack, replace(objects, files_version=0), origin, unsized)
    stored = StoredStackRenderer(call, stack, source)
    newest = rows[-1].objects.settings_version if rows else objects.settings_version
    rendered = await stored.render_with_fallback(
        load_settings_version(call, stack, newest) or load_own_settings(call, stack)
    )
    unproven = (
        [each.objects for each in rows[:start] if not each.source.settings]
        if _is_unsuccessful_deploy(rows, start)
        else []
    )
    deployed = (objects, *unproven, *([current.objects] if unproven and current else []))
    earlier, specs, running = list(map(_map_specs_by_name, deployed)), rendered.objects.specs, _map_specs_by_name(live)
    if any(
        list_changed_fields(spec, running[name])
        for name, spec in specs.items()
        if name in running and type(running[name]) is type(spec)
    ):
        for version in {each.objects.settings_version for each in rows[start:]} - {newest}:
            if (settings := load_settings_version(call, stack, version)) is not None:
                earlier.append((await stored.render_with_fallback(settings)).objects.specs)
    databases = rendered.settings.databases
    applied: dict[str, Any] = {}
    for name, spec in specs.items():
        if name in running and type(own := running[name]) is type(spec):
            # The cluster chooses the networks of an added database.
            spec = replace(spec, networks=own.networks, image=own.image) if name in databases else spec
            specs[name] = spec
            spec = _strip_manual_changes(
                spec, own, [each[name] for each in earlier if type(each.get(name)) is type(spec)]
            )
        applied[name] = spec
    failed = {each.name for each in rows[-1].failures} if rows else set()
    differing = {name: list_changed_fields(applied[name], spec) for name, spec in specs.items()}
    pending = (
        Unapplied(kind="update", service=name, name=", ".join(fields))
        for name, fields in differing.items()
        if fields or name in failed
    )
    return Rendering(
        source=source,
        apps={name: applied[name] for name in rendered.objects.apps},
        jobs={name: applied[name] for name in rendered.objects.jobs},
        unsized=tuple(sorted(rendered.objects.unsized)),
        unapplied=tuple(sorted((*rendered.unapplied, *pending))),
    )


def _map_specs_by_name(objects: ReplacedObjects) -> dict[str, Any]:
    return {name: spec for name, spec in {**objects.apps, **objects.jobs}.items() if spec is not None}


def _list_deploys_not_undone(state: State, stack: str) -> list[StackDeploy]:
    """Return the deploys that have started and were not undone by a rollback or restore, oldest first."""
    current, rows, is_undone = find_current_deploy(state, stack), list[StackDeploy](), False
    swaps = [(each.swapped_at_s, each.number) for each in state.list_restores(stack) if each.swapped_at_s is not None]
    restored_at_s, restore = max(swaps, default=(0.0, -1))
    if current is not None and current.restore and not swaps:
        # The restore has been pruned from the history, and no deploy has succeeded since.
        return []
    for row in reversed(list_deploys(state, stack)):
        is_current = current is not None and not current.restore and current.number == row.number
        is_rolled_back = row.status is StackDeployStatus.ROLLED_BACK or row.rollback_changes is not None
        is_undone = is_rolled_back or (is_undone and row.status is StackDeployStatus.SUPERSEDED and not is_current)
        has_begun = row.status is not StackDeployStatus.QUEUED and not (
            row.adoption and row.status is StackDeployStatus.FAILED
        )
        if (
            has_begun
            and not is_undone
            and (row.created_at_s > restored_at_s or row.follows_restore == restore or is_current)
        ):
            rows.append(row)
    return rows[::-1]


def _find_last_deploy_from_files(rows: list[StackDeploy]) -> int:
    """Return the index of the newest deploy that came from files rather than from a settings change.

    If the history has a gap, return the oldest deploy that is known to use the same files as the newest deploy.
    """
    index = len(rows) - 1
    while index > 0 and rows[index].source.settings:
        row, before = rows[index], rows[index - 1]
        # A deploy of different files between these two may have been pruned from the history.
        if before.number != row.number - 1 and before.source.commit != row.source.commit:
            break
        if before.number != row.number - 1 and not row.source.commit and _images_differ(before, row):
            break
        index -= 1
    return max(index, 0)


def _images_differ(one: StackDeploy, other: StackDeploy) -> bool:
    images = ({name: spec and spec.pinned_image for name, spec in each.objects.apps.items()} for each in (one, other))
    before, after = images
    return any(after.get(name, image) != image for name, image in before.items())


def _is_unsuccessful_deploy(rows: list[StackDeploy], index: int) -> bool:
    return bool(rows) and rows[index].status is not StackDeployStatus.SUCCEEDED


def _strip_manual_changes[W: (AppSpec, JobSpec)](rendered: W, live: Any, earlier: Collection[W]) -> W:
    """Infer the spec that deploys applied: `live` without its manual changes.

    A value counts as manual if neither `rendered` nor any of the `earlier` specs has it.
    """
    present = strip_cluster_filled_fields(live)
    manual = set(list_differing_paths(strip_cluster_filled_fields(rendered), present))
    for spec in earlier:
        manual.intersection_update(list_differing_paths(strip_cluster_filled_fields(spec), present))
    applied: W = merge_three_way(
        present, present, strip_cluster_filled_fields(rendered), lambda path, _: path in manual
    )
    deployed = {
        tag: found
        for spec in earlier
        for tag, found in digests_by_image(spec).items()
        if digests_by_image(live).get(tag) == found
    }
    return ResolvedDigests(digests_by_image(rendered) | deployed, []).pin_spec(applied)


async def _import_rollback_target(
    call: Call, stack: str, objects: ReplacedObjects, row: StackDeploy | None
) -> Rendering:
    """Reconstruct the rendering of a rollback target, which may list only the changed objects. Raises ApiError.

    Manual changes in the target cannot be distinguished from its source, so they become part of the source.
    """
    live = capture_members_after_rollouts(call.state, stack, ReplacedObjects())
    added = load_own_settings(call, stack).added_services
    apps = {name: spec for name, spec in live.apps.items() if name not in added} | objects.apps
    whole = replace(objects, apps=apps, jobs=live.jobs | objects.jobs)
    if row is None:
        rows = list_deploys(call.state, stack)
        row = next((each for each in reversed(rows[:-1]) if each.status is StackDeployStatus.SUCCEEDED), None)
    source = await _import_source(call, stack, whole, row.source if row else DeploySource(), row.unsized if row else ())
    return Rendering(
        source=source,
        apps={name: unpin_secret_and_config_versions(spec) for name, spec in whole.apps.items() if spec is not None},
        jobs={name: unpin_secret_and_config_versions(spec) for name, spec in whole.jobs.items() if spec is not None},
    )


async def _import_source(
    call: Call, stack: str, objects: ReplacedObjects, origin: DeploySource, unsized: Collection[str]
) -> StoredSource:
    """Reconstruct a stack's source from the objects that a deploy or a recovery point saved. Raises ApiError."""
    settings = load_settings_version(call, stack, objects.settings_version) or load_own_settings(call, stack)
    row = find_stack_files_secret(call.state, stack)
    has_files = row is not None and objects.files_version in (0, *row.versions)
    files = await load_files(call, stack, objects.files_version) if has_files else None
    variables, secret = omit_database_variables(settings.interpolation_variables), dict(settings.secret_variables)
    if files is not None and origin.commit:
        # A git deploy stored the variables that it used together with the files.
        known = load_settings_for_next_deploy(call, stack).interpolation_variables | variables
        used = {name: text for name, text in files.environment.items() if name in known}
        variables |= {name: known[name] if PREFIX in known[name] else text for name, text in used.items()}
    apps = {
        name: replace(spec, replicas=objects.stopped.get(name, spec.replicas))
        for name, spec in objects.apps.items()
        if spec is not None and settings.get_service(name).spec is None
    }
    jobs = {name: spec for name, spec in objects.jobs.items() if spec is not None}
    source = StoredSource(
        commit=origin.commit,
        template=origin.template,
        apps={name: _remove_stack_settings_from_spec(spec, settings) for name, spec in apps.items()},
        jobs={name: _remove_stack_settings_from_spec(spec, settings) for name, spec in jobs.items()},
        unsized=tuple(sorted(apps.keys() & unsized)),
        variables=variables,
        has_files=files is not None,
    )
    references = list_used_secret_references(convert_stored_source(stack, source).objects)
    others = {PREFIX + name for name in load_secret_variables(call, stack).keys() - secret.keys()}
    suspects = {name for name in references - others if not name.startswith(PREFIX + NAME_PREFIX)}
    if not (secret or suspects):
        return source
    if (
        reading := await StoredStackRenderer(call, stack, source, objects.files_version).read_with_original_variables(
            settings
        )
    ) is None:
        # Any of these references may have replaced text that only happened to equal the secret value.
        return replace(source, frozen=tuple(sorted(suspects)))
    read = reading.objects
    return replace(
        source,
        apps={
            name: _revert_mistaken_references(spec, read.apps.get(name), suspects) for name, spec in source.apps.items()
        },
        jobs={
            name: _revert_mistaken_references(spec, read.jobs.get(name), suspects) for name, spec in source.jobs.items()
        },
        revealed=reading.revealed,
    )


def _remove_stack_settings_from_spec[W: (AppSpec, JobSpec)](spec: W, settings: StackSettings) -> W:
    """Return a deployed spec as the compose files defined it.

    This removes the effects of `settings` and the mounts of secret variables.
    """
    hidden = settings.hidden.get(spec.name, OverriddenFileValues())
    for database, each in hidden.connections.items():
        spec = without_variables(spec, (each.variable, make_password_mount(database).env or ""))
        if each.adds_dependency:
            spec = replace(spec, depends_on=[one for one in spec.depends_on if one.app != database])
        env = {} if each.text is None else {each.variable: each.text}
        spec = _restore_compose_file_values(
            spec, OverriddenFileValues(env=env, secrets=each.secrets, configs=each.configs)
        )

    def restore(container: Any) -> Any:
        own, replaced = (
            settings.get_service(container.name),
            settings.hidden.get(container.name, OverriddenFileValues()),
        )
        container = _restore_compose_file_values(without_variables(container, own.variables), replaced)
        resources = replace(container.resources, **replaced.resources)
        return replace(container, resources=resources)

    def unmount(container: Any) -> Any:
        return replace(container, secrets=[each for each in container.secrets if not is_secret_variable_mount(each)])

    spec = replace(restore(spec), sidecars=list(map(restore, spec.sidecars)))
    unmounted: W = unmount(spec).map_side_containers(unmount)
    spec = unpin_secret_and_config_versions(unmounted)
    if not isinstance(spec, AppSpec):
        return spec
    saved = {route.key for route in settings.get_service(spec.name).routes}
    routes = {route.key: route for route in spec.routes if route.key not in saved}
    routes |= {route.key: route for route in hidden.routes}
    added = set(map(Port, set(hidden.added_ports) - {route.port for route in routes.values()}))
    ports = [port for port in spec.ports if port not in added] or (spec.ports if routes else [])
    replicas = spec.replicas if hidden.replicas is None else hidden.replicas
    return replace(spec, routes=list(routes.values()), ports=ports, replicas=replicas)


def _restore_compose_file_values(container: Any, values: OverriddenFileValues) -> Any:
    mounts = {"secrets": [*container.secrets, *values.secrets], "configs": [*container.configs, *values.configs]}
    return replace(container, env={**container.env, **values.env}, **mounts)


def _revert_mistaken_references(own: Any, read: Any, suspects: Collection[str]) -> Any:
    """Undo the secret references that were inserted into `own` by mistake, restoring the original text from `read`.

    `suspects` lists the references that may be mistaken.

    Old versions searched the specs for secret values, and replaced each match with a reference.
    """
    if type(own) is not type(read):
        return own
    match own:
        case str():
            return read if own != read and _has_inserted_reference(own, read, suspects) else own
        case list() if len(own) == len(read):
            return [_revert_mistaken_references(*pair, suspects) for pair in zip(own, read, strict=True)]
        case dict():
            return {key: _revert_mistaken_references(item, read.get(key), suspects) for key, item in own.items()}
        case Struct():
            names = _SEARCHED_FIELDS.intersection(own.__struct_fields__)
            fields = {
                name: _revert_mistaken_references(getattr(own, name), getattr(read, name), suspects) for name in names
            }
            return replace(own, **fields)
    return own


def _has_inserted_reference(own: str, read: str, suspects: Collection[str]) -> bool:
    if len(REFERENCE.findall(own)) <= len(REFERENCE.findall(read)):
        return False
    return fnmatch.fnmatchcase(read, "".join(_convert_to_glob_parts(own, suspects)))


def _convert_to_glob_parts(text: str, suspects: Collection[str]) -> Iterator[str]:
    for index, part in enumerate(REFERENCE.split(text)):
        is_reference = index % 2 == 1
        yield "*" if is_reference and part in suspects else glob.escape(f"$({part})" if is_reference else part)
