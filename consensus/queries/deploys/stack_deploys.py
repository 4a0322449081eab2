"""Lookups for a stack's deploys, and for the checkpoints, specs and settings that they refer to."""

from collections.abc import Iterator, Sequence
from typing import Any

from consensus.log.feature_levels import STACK_SETTINGS
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.namespace import strip_namespace
from consensus.model.secret_references import DECRYPTED_PREFIX, PREFIX
from consensus.model.stack_checkpoint import ReplacedObjects, StackCheckpoint
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import Rendering
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.model.task import Task
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State


def list_deploys(state: State, stack: str) -> list[StackDeploy]:
    """Return the retained deploys of a stack, the oldest first."""
    rows = (state.stack_deploys[key] for key in state.get_indexed_keys(secondary_indexes.DEPLOYS_BY_STACK, stack))
    return sorted(rows, key=lambda row: row.number)


def find_newest_deploy(state: State, stack: str) -> StackDeploy | None:
    rows = list_deploys(state, stack)
    return rows[-1] if rows else None


def find_deploy_in_progress(state: State, stack: str) -> StackDeploy | None:
    keys = state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, stack)
    return next((state.stack_deploys[key] for key in keys), None)


def find_rollback_checkpoint(state: State, row: StackDeploy) -> StackCheckpoint | None:
    """Return a deploy's rollback target, or None if it has none, as for a stack's first deploy."""
    known = state.last_deploys.get(row.stack)
    return known if known is not None and known.id == row.checkpoint else None


def list_rollback_target_objects(state: State, stack: str) -> Iterator[ReplacedObjects]:
    for row in list_deploys(state, stack):
        yield row.objects
        if row.point is not None:
            yield row.point.replaced
    if (known := state.stack_states.get(stack)) is not None:
        yield from filter(None, (known.current and known.current.objects, known.baseline))


def list_rollback_target_specs(state: State, stack: str) -> Iterator[AppSpec | JobSpec]:
    """Yield the specs to which a stack can be rolled back. They refer to objects by name rather than by row key."""
    for objects in list_rollback_target_objects(state, stack):
        yield from filter(None, objects.apps.values())
        yield from filter(None, objects.jobs.values())
        if objects.rendering is not None:
            # A manual change may have replaced the image of the source.
            source, deployed = objects.rendering.source, objects.apps | objects.jobs
            for name, spec in (source.apps | source.jobs).items():
                if (other := deployed.get(name)) is not None and other.pinned_image != spec.pinned_image:
                    yield spec


def find_row_by_name(state: State, table: str, stack: str, name: str) -> Any:
    """Return the row of `table` called `name` in the stack's namespace, or None."""
    key = find_row_key(make_namespace_lookup(state, table), stack, name)
    return None if key is None else getattr(state, table)[key]


def find_newest_settings_version(state: State, stack: str) -> int:
    """Return the newest version of the stack's settings; 0 if it has none."""
    row = find_row_by_name(state, "secrets", stack, SETTINGS_SECRET) if state.feature_level >= STACK_SETTINGS else None
    return 0 if row is None else int(row.version)


def list_desired_replicas(state: State, app: App) -> list[Task]:
    return [task for task in state.list_app_tasks(app.name) if task.wanted]


def is_app_down(state: State, app: App) -> bool:
    replicas = list_desired_replicas(state, app)
    return bool(replicas) and not any(task.serving or task.has_completed for task in replicas)


def is_broken(state: State, app: App) -> bool:
    """Return whether an app is down because of a fault, and not merely restarting, as it does after a move."""
    if not is_app_down(state, app):
        return False
    current = find_current_deploy(state, app.spec.namespace)
    proven = None if current is None else current.objects.apps.get(strip_namespace(app.name))
    if proven is None or proven.pinned_image != app.spec.pinned_image:
        return True
    return any(task.failing or task.is_unschedulable for task in list_desired_replicas(state, app))


def find_deploy_that_read_secrets(
    rows: Sequence[StackDeploy], number: int, rendering: Rendering | None
) -> tuple[StackDeploy | None, int]:
    """Return the deploy that read the secret variables of deploy `number`, and the number that rollbacks led to.

    A deploy that changes only settings rereads a secret only if the stack's stored definition, in `rendering`, still
    refers to it. So does a rollback that keeps the secrets. Any other rollback uses the values that its target read.
    The deploy is None if it has been pruned.
    """
    follows = rendering is not None and all(
        name.startswith(PREFIX + DECRYPTED_PREFIX) for name in rendering.source.frozen
    )
    for row in reversed(rows):
        is_partial = bool(row.source.settings) or row.source.keeps_secrets
        if row.number > number or (is_partial and not follows) or row.status is StackDeployStatus.ROLLED_BACK:
            continue
        if not row.source.restores or row.source.keeps_secrets:
            return row, number
        number = row.source.restores
    return None, number
