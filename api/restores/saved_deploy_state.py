"""Decides what a recovery point saves about a stack's deploys: the current one, and its migrations. Pure."""

from collections.abc import Iterator

from msgspec.structs import replace

from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_migrations import list_migrations
from consensus.apply.stack_objects import capture_last_completed_members, list_stack_members
from consensus.model.namespace import strip_namespace
from consensus.model.restore import Restore
from consensus.model.stack_backup_contents import StackContents
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import MigrationStatus, SavedDeploy, StackDeployStatus
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress, list_deploys, list_desired_replicas
from consensus.queries.deploys.stack_rendering import list_unapplied_changes
from consensus.queries.operations.migrations import list_running_migrations
from consensus.store.state import State


def find_stable_objects(state: State, stack: str) -> ReplacedObjects | None:
    """Return the stack's last stable apps and jobs.

    They are saved instead of the live ones while a deploy is in progress, or after it has failed.

    Returns None if the live objects can be saved.
    """
    row = state.stack_states.get(stack)
    if row is None or row.baseline is None:
        return None
    stable = capture_last_completed_members(state, stack)
    apps, jobs, policies = (
        {strip_namespace(each.name): each for each in list_stack_members(state, table, stack)}
        for table in ("apps", "jobs", "network_policies")
    )
    paused = {
        name: replace(spec, suspended=True)
        for name, spec in stable.jobs.items()
        if spec is not None and name in jobs and jobs[name].is_paused
    }
    return replace(
        stable,
        apps=dict.fromkeys(apps) | stable.apps,
        jobs=dict.fromkeys(jobs) | stable.jobs | paused,
        policies=dict.fromkeys(policies) | stable.policies,
    )


def add_deploy_state(state: State, contents: StackContents, objects: ReplacedObjects | None) -> StackContents:
    """Add the stack's current deploy and the state of its migrations to `contents`.

    `objects` is given if `contents` holds the apps and jobs of the last successful deploy instead of the live ones. It
    then holds those apps and jobs.
    """
    stack = contents.namespace
    if (row := state.stack_states.get(stack)) is None:
        return contents
    saved = SavedDeploy() if row.current is None else row.current.saved
    if (deploy := find_deploy_in_progress(state, stack)) is not None and deploy.status is StackDeployStatus.FINISHING:
        saved = deploy.saved
    interrupted = {strip_namespace(task.app) for task in list_running_migrations(state, stack)}
    if row.baseline is not None:
        runs = (pair for each in list_deploys(state, stack) for pair in each.migrations.items())
        last = {name: each.status for name, each in runs if each.status is not MigrationStatus.PENDING}
        interrupted.update(name for name, status in last.items() if status is MigrationStatus.UNKNOWN)
    outdated = _list_superseded_one_shot_services(state, contents, set(() if objects is None else objects.completed))
    applied = row.rendering and replace(row.rendering, unapplied=list_unapplied_changes(state, stack))
    contents = replace(contents, rendering=applied if objects is None else objects.rendering, migrations=row.migrations)
    return replace(contents, deploy=saved, completed=tuple(sorted(outdated)), interrupted=tuple(sorted(interrupted)))


def skip_migrations(row: Restore, contents: StackContents) -> Restore:
    """Return a restore that starts the services of `contents` without running the migrations that they depend on."""
    objects = ReplacedObjects(apps=dict(contents.apps), jobs=dict(contents.jobs))
    names = tuple(name for name in list_migrations(objects) if name in contents.apps)
    warnings = (
        f"{name} is skipped, but starting or restarting the stack runs it until you deploy again" for name in names
    )
    return replace(row, completed=names, warnings=(*row.warnings, *warnings))


def _list_superseded_one_shot_services(state: State, contents: StackContents, succeeded: set[str]) -> Iterator[str]:
    """Yield the saved one-shot services, such as migrations, that a newer version has superseded.

    They might fail on the data that the newer version left behind.
    """
    for app in list_stack_members(state, "apps", contents.namespace):
        if (spec := contents.apps.get(name := strip_namespace(app.name))) is None:
            continue
        if app.rollout or replace(spec, replicas=app.spec.replicas) != to_user_facing_spec(state, app.spec, pins=True):
            if name in succeeded:
                yield name
        elif any(task.is_completion_placeholder for task in list_desired_replicas(state, app)):
            yield name
