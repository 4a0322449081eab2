"""Changes the settings of a stack by a new deploy of what runs. It needs no git server, registry or build."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import TypeVar

import msgspec
import trio
from msgspec import UNSET
from msgspec.structs import asdict, replace

from api.deploy_engine.added_databases import complete_databases
from api.deploy_engine.changes import as_request
from api.deploy_engine.database_specs import name_volume
from api.deploy_engine.deploying import conceal_variables, deploy
from api.deploy_engine.execution import Deployed, execute, rehearse_plan
from api.deploy_engine.route_guards import name_route
from api.deploy_engine.settings_merge import SettingsMerge
from api.deploy_engine.settings_patch import (
    StackSettingsChange,
    VariableChanges,
    describe_changes,
    patch_settings,
)
from api.deploy_engine.settings_store import (
    find_git_config,
    load_deployed,
    load_settings,
    plan_settings,
    rely_on_settings,
)
from api.deploy_engine.submission import Submission, replanning
from api.deploy_engine.variable_access import select_secret_values
from api.deploy_engine.wanted import HOOK, OWNER, Owner, Wanted
from api.dispatch.call import Call
from api.formats.compose.decrypted_files import separate_decrypted
from api.formats.compose.deploying import StackAnswer, list_present, translate_stack
from api.formats.compose.rereading import apply_difference, reread
from api.formats.compose.stored_files import load_files
from api.formats.compose.stored_variables import list_other_secret_variables
from api.http.errors import Conflict, InvalidRequest, NotFound, translate_refusal
from api.specs.image_pins import drop_stale_digests
from api.specs.stored_inputs import rely_on
from api.views.stack import LABEL, find_files_secret
from consensus.apply.stack_rollouts import find_coming_spec
from consensus.log.features import STACK_SETTINGS
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import matches_route
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount
from consensus.model.namespace import in_command
from consensus.model.operation import Step
from consensus.model.secret_references import SHORTEST
from consensus.model.stack_deploy import DeploySource, StackDeployStatus
from consensus.model.stack_settings import SETTINGS_SECRET, ServiceSettings, StackSettings
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import refuse_level
from consensus.queries import data_uses
from consensus.queries.operations import explain_refusal
from consensus.queries.stack_deploys import find_newest_deploy
from consensus.queries.stack_state import find_current_deploy
from consensus.store.state import State
from consensus.store.tables import list_labelled

W = TypeVar("W", AppSpec, JobSpec)
_MAX_NAMED_CHANGES = 20


async def change_settings(call: Call, stack: str, body: StackSettingsChange) -> StackAnswer:
    """Store the changed settings, and deploy them. Raises ApiError, and has changed nothing then."""
    if call.state.feature_level < STACK_SETTINGS:
        raise translate_refusal(refuse_level(call.state.feature_level, STACK_SETTINGS))
    if (preview := call.state.previews.get(stack)) is not None and preview.has_namespace:
        raise Conflict(f"stack {stack!r} is a preview, and has no settings of its own; change those of {preview.stack}")
    done = await replanning(call, stack, lambda: _change_once(call, stack, body))
    message = "Settings saved" if done.deploy is None else "Stack deploy started"
    return StackAnswer(name=stack, message="Nothing was changed" if body.dry_run else message, **asdict(done))


def describe_running(state: State, stack: str) -> Wanted:
    """Return the members of a stack as they are, or will be after their rollouts, with their images and secrets."""
    apps = (find_coming_spec(state, app) for app in list_labelled(state, "apps", stack, LABEL, stack))
    jobs = (job.spec for job in list_labelled(state, "jobs", stack, LABEL, stack))

    def write(specs: Iterable[W]) -> dict[str, W]:
        written = (as_request(state, spec) for spec in specs)
        return {spec.name: spec for spec in written if HOOK not in spec.labels}

    newest = find_newest_deploy(state, stack)
    return Wanted(
        apps=write(apps),
        jobs=write(jobs),
        volumes={},
        secrets={},
        configs={},
        unsized=frozenset(() if newest is None else newest.unsized),
        notes=(),
        pins=True,
        pins_jobs=True,
        from_files=False,
    )


async def _change_once(call: Call, stack: str, body: StackSettingsChange) -> Deployed:
    state = call.state
    if reason := explain_refusal(state, Step.SETTINGS_CHANGE, stack):
        raise Conflict(reason)
    call.depend_on_name("secrets", stack, SETTINGS_SECRET)
    applied, present = load_deployed(call, stack), load_settings(call, stack)
    rely_on_settings(call, stack, applied)
    running = await trio.to_thread.run_sync(describe_running, state, stack)
    config = find_git_config(state, stack)
    _check_removals("variables", body.variables, {*present.variables, *(config.secret_variables if config else ())})
    body = complete_databases(state, stack, body, present, running)
    _check_services(stack, body, present, running)
    # Git variables whose run has failed or is yet to come stay undeployed.
    named = {name: present.variables[name] for name in body.variables if name in present.variables}
    settings = patch_settings(replace(applied, variables=applied.variables | named), body)
    settings = _retain_images(applied, settings, running)
    warnings = list(_warn_of_short_secrets(settings, body.variables))
    if not (running.workloads or any(isinstance(each.spec, AppSpec) for each in body.services.values())):
        operations = plan_settings(call, stack, settings)
        await (rehearse_plan if body.dry_run else execute)(call, [], operations)
        return Deployed([], [*warnings, f"stack {stack} has no services yet; its first deploy gets the settings"])

    if any(each.database for each in body.services.values()) and not _has_own_services(running, settings):
        warnings.append(f"stack {stack} has no other services yet; they get the URL at its first deploy")
    before = after = _select(running, ())
    if settings.variables != applied.variables:
        before, after, notes = await _reinterpolate(call, stack, applied, settings, body.variables)
        warnings += notes
    wanted, notes = await trio.to_thread.run_sync(_merge, stack, body, running, (applied, settings), (before, after))
    wanted = _select_changed(state, stack, running, wanted)
    newest = find_newest_deploy(state, stack)
    submission = Submission(
        atomic=True,
        timeout_s=body.timeout or 0.0,
        source=_describe_source(state, stack, body),
        follows=0 if newest is None else newest.number,
    )
    done = await deploy(
        call,
        stack,
        wanted,
        secret_variables=[],
        owner=Owner(LABEL, stack),
        prune=any(each.spec is None for each in body.services.values()),
        dry_run=body.dry_run,
        submission=submission,
    )
    return replace(done, warnings=[*warnings, *notes, *done.warnings])


def _retain_images(applied: StackSettings, settings: StackSettings, running: Wanted) -> StackSettings:
    removed = applied.databases.keys() - settings.databases.keys()
    specs = filter(None, (running.apps.get(name) or applied.services[name].spec for name in sorted(removed)))
    images = {name: image for name, image in settings.retained_images.items() if name not in settings.databases}
    return replace(settings, retained_images=images | {spec.name: spec.image for spec in specs})


def _check_removals(place: str, changes: VariableChanges, known: Collection[str]) -> None:
    for name in (name for name, given in changes.items() if given is None and name not in known):
        raise NotFound(f"{place}: there is no setting {name[:80]!r}; `hivemind env ls` shows where variables come from")


def _check_services(stack: str, body: StackSettingsChange, settings: StackSettings, running: Wanted) -> None:
    """Raise NotFound and InvalidRequest for changes that name something that does not exist."""
    merge = SettingsMerge(stack, running, settings)
    for name, change in body.services.items():
        place, own = f"services.{name}", settings.get_service(name)
        if change.spec is None and own.spec is None and merge.has_service(name):
            raise InvalidRequest(f"{place}.spec: {name} was not added by a setting; remove it from the stack's files")
        if isinstance(change.spec, AppSpec) and own.spec is None and merge.has_service(name):
            raise Conflict(f"{place}.spec: stack {stack!r} already has a service {name!r}; choose another name")
        is_known = merge.has_service(name) or name in settings.services or isinstance(change.spec, AppSpec)
        if _has_own_services(running, settings) and not is_known:
            known = ", ".join(sorted(merge.specs)[:20])
            raise NotFound(f"{place}: stack {stack!r} has no service {name!r}; its services are {known}")
        _check_removals(f"{place}.variables", change.variables, own.variables)
        if change.database is not None and isinstance(clients := change.database.services, tuple):
            _check_clients(f"{place}.database.services", clients, own, settings, running)
        if (change.database or own.database) and isinstance(change.replicas, int) and change.replicas > 1:
            raise InvalidRequest(f"{place}.replicas: expected 0 or 1, because two servers would damage the database")
        is_sized = isinstance(change.replicas, int)
        if (change.routes or is_sized) and merge.has_service(name) and name not in running.apps:
            raise InvalidRequest(f"{place}: {name} is a job or a sidecar, which has no domains or replicas of its own")
        app = running.apps.get(name)
        if is_sized and app is not None and (app.is_global or app.autoscale is not None):
            raise InvalidRequest(f"{place}.replicas: {name} is global or autoscaled, so it has no fixed replica count")
        for text in change.remove_routes:
            if not any(
                matches_route(text, route.domain, route.path) for route in (*own.routes, *(app.routes if app else ()))
            ):
                raise NotFound(f"{place}.remove_routes: {name} has no domain {text[:300]!r}")


def _has_own_services(running: Wanted, settings: StackSettings) -> bool:
    """A database may be added before the first deploy of the files."""
    return any(spec.name not in settings.databases for spec in running.workloads)


def _check_clients(
    place: str, clients: Iterable[str], own: ServiceSettings, settings: StackSettings, running: Wanted
) -> None:
    """Before the first deploy of the files, the services are not known."""
    known = sorted({*running.apps, *running.jobs} - settings.databases.keys())
    chosen = own.database.services or () if own.database else ()
    for name in (name for name in clients if known and name not in known and name not in chosen):
        raise NotFound(f"{place}: expected some of {', '.join(known[:20])}, got {name!r}")


def _warn_of_short_secrets(settings: StackSettings, names: Collection[str]) -> Iterator[str]:
    for name, value in settings.secret_variables:
        if name in names and 0 < len(value) < SHORTEST:
            yield f"{name} has fewer than {SHORTEST} characters, so specs show it; use --service to hide it"


async def _reinterpolate(
    call: Call, stack: str, applied: StackSettings, settings: StackSettings, names: Collection[str]
) -> tuple[Wanted, Wanted, list[str]]:
    """Return the objects of the stored files with the old and the new stack variables, and warnings."""
    state, files = call.state, await load_files(call, stack)
    rely_on(call, find_files_secret(state, stack), stack)
    found = None
    if files is not None:
        # A git run stores its variables with the files.
        stale = names if find_git_config(state, stack) is not None else ()
        fresh = replace(files, environment={key: text for key, text in files.environment.items() if key not in stale})
        found = await trio.to_thread.run_sync(
            reread, stack, list_present(state, stack), (files, applied.file_variables), (fresh, settings.file_variables)
        )
    if found is None:
        nothing = Wanted(apps={}, volumes={}, secrets={}, configs={}, unsized=frozenset(), notes=())
        reason = "the cluster cannot read the stack's files again; --service sets a variable immediately"
        return nothing, nothing, [f"the stack variables take effect at the next deploy, because {reason}"]
    decrypted, _ = await separate_decrypted(call, stack, found.new, None, [])
    others, sides = list_other_secret_variables(call, stack), []
    for document, each in ((found.old, applied), (found.new, settings)):
        variables = [*decrypted.items(), *each.secret_variables, *others]
        values = select_secret_values(call, stack, document, variables)
        wanted = await trio.to_thread.run_sync(partial(translate_stack, state, document, stack, secret_values=values))
        sides.append(await conceal_variables(call, stack, wanted, variables))
    before, after = sides
    if refusals := [str(note) for note in after.refusals if note not in before.refusals]:
        raise InvalidRequest("; ".join(refusals))
    warnings = [f"{name}: its new build arguments take effect at the next deploy" for name in found.rebuilt]
    if found.old["services"].keys() != found.new["services"].keys() or before.volumes != after.volumes:
        warnings.append("changes to the set of services and volumes take effect at the next deploy")
    warnings += [str(note) for note in after.notes if note not in before.notes]
    if not warnings and replace(before, notes=()) == replace(after, notes=()):
        warnings.append("no service changes; for a variable that the files do not use, name the service with --service")
    return before, after, warnings


def _merge(
    stack: str,
    body: StackSettingsChange,
    running: Wanted,
    settings: tuple[StackSettings, StackSettings],
    files: tuple[Wanted, Wanted],
) -> tuple[Wanted, list[str]]:
    """Return the running objects with the changes, and warnings. `settings` and `files` are pairs of old and new.

    Only the parts that change are merged again, so manual changes of others stay.
    """
    (applied, new), (old_files, new_files) = settings, files
    secrets = {name: each for name, each in new_files.secrets.items() if each != old_files.secrets.get(name)}
    configs = {name: each for name, each in new_files.configs.items() if each != old_files.configs.get(name)}
    merge = SettingsMerge(stack, replace(running, secrets=secrets, configs=configs), new)
    old_specs, new_specs = ({**each.apps, **each.jobs} for each in files)
    reinterpolated = [
        name
        for name in sorted(old_specs.keys() & new_specs.keys() & merge.specs.keys())
        if old_specs[name] != new_specs[name]
        and type(old_specs[name]) is type(new_specs[name]) is type(merge.specs[name])
    ]
    variables = {name for name, each in body.services.items() if each.variables}
    resources = {name for name, each in body.services.items() if each.resources}
    replicas = {name for name, each in body.services.items() if each.replicas is not UNSET}
    changes_routes = any(each.routes or each.remove_routes or each.spec is not UNSET for each in body.services.values())
    for name in reinterpolated:
        old, changed = old_specs[name], new_specs[name]
        containers = {each.name for _, each in changed.containers}
        variables |= containers
        resources |= containers
        if isinstance(old, AppSpec) and isinstance(changed, AppSpec):
            replicas |= {name} if old.replicas != changed.replicas else set()
            changes_routes |= (old.routes, old.ports) != (changed.routes, changed.ports)
    parts = (
        (variables, merge.remove_variables, merge.add_variables),
        (resources, merge.remove_resources, merge.add_resources),
        (replicas, merge.remove_replicas, merge.add_replicas),
    )

    respecified = {name for name, each in body.services.items() if each.spec is not UNSET}
    # Which services are migrations of which may change with any of them.
    reconnected = set(merge.specs) if respecified or reinterpolated else variables & merge.specs.keys()
    for name in reconnected:
        merge.remove_connections(name, applied)
    for names, remove, _ in parts:
        for name in filter(merge.has_service, sorted(names)):
            remove(name, applied)
    for name in merge.apps if changes_routes else ():
        merge.remove_routes(name, applied)
    for name in reinterpolated:
        merge.specs[name] = _apply_difference(merge.specs[name], old_specs[name], new_specs[name])
    warnings = []
    release = {key: text for spec in running.workloads for key, text in spec.labels.items() if key == OWNER}
    for name, change in body.services.items():
        if change.spec is None:
            merge.specs.pop(name, None)
        elif change.spec is not UNSET:
            merge.add_service(name, release)
            for names, _, _ in parts:
                names.add(name)
        if change.remove_routes and isinstance(spec := merge.specs.get(name), AppSpec):
            warnings += [
                f"{name_route(route)} is not only a setting: if the stack's files have it, the next deploy serves it"
                " again, with only their guards"
                for route in filter(change.removes, spec.routes)
            ]
            merge.specs[name] = replace(spec, routes=[route for route in spec.routes if not change.removes(route)])
    if changes_routes:
        merge.add_routes()
    for names, _, add in parts:
        for name in filter(merge.has_service, sorted(names)):
            add(name)
    merge.add_connections((reconnected | respecified) & merge.specs.keys())
    merge.hidden = {name: each for name, each in merge.hidden.items() if merge.has_service(name)}
    merge.note_unused()
    wanted = merge.finish()
    assert wanted.settings is not None
    return wanted, [*warnings, *_warn_of_disconnections(stack, applied, wanted.settings, merge.specs)]


def _warn_of_disconnections(stack: str, old: StackSettings, new: StackSettings, names: Iterable[str]) -> Iterator[str]:
    for name in sorted(names):
        for database, each in old.list_connections(name).items():
            if database not in new.list_connections(name):
                yield f"{name} no longer gets the URL of {database} as {each.variable}"
    for name in sorted(old.databases.keys() - new.databases.keys()):
        volume = name_volume(name)
        yield (
            f"volume {volume} keeps the data of {name}, and adding the database again finds it;"
            f" `hivemind volume delete {in_command(volume, stack)}` deletes it"
        )


def _apply_difference(spec: AppSpec | JobSpec, old: WorkloadSpec, new: WorkloadSpec) -> AppSpec | JobSpec:
    changed = apply_difference(*map(msgspec.to_builtins, (spec, old, new)))
    if isinstance(spec, AppSpec):
        return drop_stale_digests(msgspec.convert(changed, AppSpec), spec)
    return drop_stale_digests(msgspec.convert(changed, JobSpec), spec)


def _select_changed(state: State, stack: str, running: Wanted, wanted: Wanted) -> Wanted:
    """Return the objects that the deploy changes or must observe. It spares the others."""
    renewed = {("secrets", name) for name in wanted.secrets} | {("config_files", name) for name in wanted.configs}

    def follow(table: str, mount: DataMount) -> DataMount:
        return replace(mount, version=None, skipped=0) if (table, mount.name) in renewed else mount

    def is_affected(spec: AppSpec | JobSpec) -> bool:
        mounts = {(table, each.name) for table in data_uses.FIELDS for each in data_uses.list_data_mounts(spec, table)}
        return spec != (running.apps.get(spec.name) or running.jobs.get(spec.name)) or not mounts.isdisjoint(renewed)

    newest = find_newest_deploy(state, stack)
    # After an unfinished or failed deploy, success must mean that the whole stack serves.
    is_proven = newest is None or newest.status in (StackDeployStatus.SUCCEEDED, StackDeployStatus.ROLLED_BACK)
    names = {spec.name for spec in wanted.workloads if is_affected(spec) or not is_proven}
    chosen = _select(wanted, names)
    kept = {(kind, name) for kind, rows in (("app", wanted.apps), ("job", wanted.jobs)) for name in rows}
    policies = list_labelled(state, "network_policies", stack, LABEL, stack)
    return replace(
        chosen,
        apps={name: data_uses.map_data_mounts(spec, follow) for name, spec in chosen.apps.items()},
        jobs={name: data_uses.map_data_mounts(spec, follow) for name, spec in chosen.jobs.items()},
        spared=frozenset(kept | {("network-policy", each.name) for each in policies}),
    )


def _select(wanted: Wanted, names: Collection[str]) -> Wanted:
    return replace(
        wanted,
        apps={name: spec for name, spec in wanted.apps.items() if name in names},
        jobs={name: spec for name, spec in wanted.jobs.items() if name in names},
    )


def _describe_source(state: State, stack: str, body: StackSettingsChange) -> DeploySource:
    """Return the source of the code that runs, with the names of the changed settings."""
    newest, current = find_newest_deploy(state, stack), find_current_deploy(state, stack)
    # A deploy that has failed without a rollback has left its code.
    has_stayed = newest is not None and bool(newest.failures) and newest.rollback_changes is None
    is_running = newest is not None and (
        current is None or not newest.status.is_final or (has_stayed and not current.restore)
    )
    source = newest.source if newest is not None and is_running else current.source if current else DeploySource()
    return replace(
        source,
        kind="git" if source.commit else "template" if source.template else "files",
        pipeline="",
        run_id="",
        restores=0,
        settings=tuple(islice(dict.fromkeys(describe_changes(body)), _MAX_NAMED_CHANGES)),
    )
