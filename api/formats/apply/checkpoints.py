"""Notes what a deploy of a stack replaces, and plans the return to it. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from api.formats.apply.changes import Planned, name_old_versions, plan_changes, plan_deletions
from api.formats.apply.stages import FirstStage, Stage
from api.formats.apply.wanted import HOOK, Wanted
from api.repeatable import RANDOM
from api.views.stack import find_files_secret
from consensus.apply.naming import as_written
from consensus.commands import SetStackCheckpoint
from consensus.model.app import App
from consensus.model.namespace import short
from consensus.model.stack_checkpoint import ReplacedObjects, StackCheckpoint
from consensus.model.task import Task
from consensus.queries.endings import must_complete
from consensus.queries.namespaces import map_namespaces
from consensus.queries.stack_drift import list_members
from consensus.store.names import find_or_make_key
from consensus.store.state import State

Names = Mapping[str, Sequence[str]]
"""Bare names by kind: app, job or network-policy."""
_KINDS = ("app", "job", "network-policy")


def make_checkpoint(
    state: State,
    stack: str,
    planned: Sequence[Planned],
    *,
    stage: Stage | None,
    first: FirstStage | None,
    is_of_run: bool,
) -> StackCheckpoint | None:
    """Return the checkpoint of a deploy that carries out `planned`; None if it has none, as the first deploy."""
    if all(kind != "app" for kind, _ in list_members(state, stack)):
        return None
    names = list_names(planned)
    known, is_changing = state.last_deploys.get(stack), any(names.values())
    is_resumed = known is not None and known.is_open and (stage == "last" or not is_changing)
    if known is not None and (is_resumed or (is_of_run and known.is_of_run)):
        found = replace(known, before=_add(known.before, note_objects(state, stack, names)))
    elif is_changing or first is not None:
        earlier = None if known is None else known.before
        before = note_objects(state, stack, names)
        found = StackCheckpoint(stack=stack, id=make_id(), is_of_run=is_of_run, before=before, earlier=earlier)
    else:
        return None
    return replace(found, is_open=first is not None, coming_ports={} if first is None else first.coming_ports)


def make_id() -> str:
    return RANDOM.randbytes(8).hex()


def plan_checkpoint(state: State, stack: str, checkpoint: StackCheckpoint | None) -> SetStackCheckpoint | None:
    """Return the command that stores the checkpoint of a deploy. One that changes nothing still ends a failure."""
    known = state.last_deploys.get(stack)
    wanted = checkpoint or known
    if wanted is not None and wanted.failure is not None:
        wanted = None if wanted.is_spent else replace(wanted, failure=None)
    return None if wanted == known else SetStackCheckpoint(stack, wanted)


def list_names(planned: Sequence[Planned]) -> Names:
    """Return the objects that a plan creates, updates or deletes. Those of a chart's hooks do not count."""
    changes = [each for each in planned if each.verb in ("create", "update", "delete")]
    own = [each for each in changes if each.spec is None or HOOK not in each.spec.labels]
    return {kind: [each.name for each in own if each.kind == kind] for kind in _KINDS}


def note_objects(state: State, stack: str, names: Names) -> ReplacedObjects:
    """Return the objects of these names as they are now."""
    apps = {name: _find(state, "apps", stack, name) for name in names["app"]}
    jobs = {name: _find(state, "jobs", stack, name) for name in names["job"]}
    files = find_files_secret(state, stack)
    return ReplacedObjects(
        apps={name: app and as_written(state, app.spec, pins=True) for name, app in apps.items()},
        jobs={name: job and as_written(state, job.spec) for name, job in jobs.items()},
        policies={name: state.network_policies.get(name) for name in names["network-policy"]},
        down=[name for name, app in apps.items() if app is not None and _is_down(state, app)],
        files_version=0 if files is None else files.version,
    )


def _add(known: ReplacedObjects, later: ReplacedObjects) -> ReplacedObjects:
    return replace(
        known,
        apps=later.apps | known.apps,
        jobs=later.jobs | known.jobs,
        policies=later.policies | known.policies,
        down=[*known.down, *(name for name in later.down if name not in known.apps)],
    )


def _find(state: State, table: str, stack: str, name: str) -> Any:
    return getattr(state, table).get(find_or_make_key(map_namespaces(state, table), stack, name))


def _list_replicas(state: State, app: App) -> list[Task]:
    return [task for task in state.list_app_tasks(app.name) if task.wanted]


def _is_down(state: State, app: App) -> bool:
    replicas = _list_replicas(state, app)
    return bool(replicas) and not any(task.serving or task.has_completed for task in replicas)


def _has_completed(state: State, app: App) -> bool:
    replicas = _list_replicas(state, app)
    return bool(replicas) and all(task.has_completed and task.revision == app.revision for task in replicas)


def _is_one_shot(state: State, app: App) -> bool:
    """Return whether the app's last update has taken it for a one-shot. A crashed server looks like one now."""
    last = state.find_deployment(app) or state.deployments.get(app.failed_rollout or "")
    return must_complete(state, app) or (last is not None and last.one_shot)


def has_broken(before: ReplacedObjects, failed: Sequence[str]) -> bool:
    """Return whether the deploy has changed one of the `failed` apps and jobs, which was not down before."""
    return any((name in before.apps or name in before.jobs) and name not in before.down for name in failed)


def plan_return(
    state: State, stack: str, replaced: ReplacedObjects, *, is_asked: bool
) -> tuple[list[Planned], list[str]]:
    """Return the changes that bring `replaced` back, and warnings about what they cannot take back.

    `is_asked`: whether a person wants it. Otherwise, an app does not return to a version that was down, and the old
    version of a one-shot does not run again.
    """
    apps, jobs, warnings = dict(replaced.apps), dict(replaced.jobs), []
    for name, old in replaced.apps.items():
        app = _find(state, "apps", stack, name)
        if app is None:
            if old is not None and (old.anonymous_volumes or old.image_volumes):
                warnings.append(f"{name} is made again, so any anonymous volumes begin empty; the old ones are kept")
        elif _has_completed(state, app):
            # The old version of a migration would run again, on a schema that it does not know.
            warnings.append(f"{name} has run to its end: what it has done, such as a migration, is not taken back")
            if old is not None:
                del apps[name]
        elif not is_asked and (name in replaced.down or (old is not None and _is_one_shot(state, app))):
            del apps[name]
        elif old is not None and old.pinned_image != app.spec.pinned_image and app.spec.written_volumes:
            volumes = ", ".join(sorted(each if each[0] == "/" else short(each) for each in app.spec.written_volumes))
            warnings.append(f"{name} returns to its earlier image, and finds {volumes} as the newer one has left it")
    for name, earlier in replaced.jobs.items():
        job = _find(state, "jobs", stack, name)
        if not all(spec.schedule for spec in (earlier, job and job.spec) if spec is not None):
            warnings.append(f"job {name} is not run again: what it has done, such as a migration, is not taken back")
            del jobs[name]
    wanted = _want(
        {name: name_old_versions(state, spec) for name, spec in apps.items() if spec is not None},
        {name: spec for name, spec in jobs.items() if spec is not None},
        {name: row for name, row in replaced.policies.items() if row is not None},
    )
    unwanted = _want(*({name: None for name in rows if rows[name] is None} for rows in (apps, jobs, replaced.policies)))
    changes = (each.complete_body(lambda spec: spec) for each in plan_changes(state, stack, wanted))
    return [*plan_deletions(state, stack, unwanted), *changes], warnings


def _want(apps: Mapping[str, Any], jobs: Mapping[str, Any], policies: Mapping[str, Any]) -> Wanted:
    unsized = frozenset(name for name, spec in apps.items() if spec is not None and spec.autoscale is not None)
    return Wanted(
        apps=apps,
        jobs=jobs,
        policies=policies,
        volumes={},
        secrets={},
        configs={},
        unsized=unsized,
        notes=(),
        pins=True,
    )
