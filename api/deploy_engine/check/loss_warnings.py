"""Warnings about the services, variables and volumes that a stack loses when its files or settings change."""

from collections.abc import Iterable, Iterator, Mapping

from api.deploy_engine.plan.stages import DeployPlan
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.stack_rendering import Rendering
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State


def warn_of_losses(plan: DeployPlan, previous: Rendering, *, dry_run: bool) -> list[str]:
    """Return the warnings for a deploy of files that replaces the `previous` rendered specs."""
    variables = set() if plan.wanted.settings is None else set(plan.wanted.settings.all_variables)
    # Dry runs do not include the files, which are needed to tell a generated project from a compose file.
    of_method = () if dry_run else _warn_of_new_build_method(plan, previous, variables)
    return [*of_method, *_warn_of_lost_variables(plan, previous, variables)]


def warn_of_unmounted_volumes(
    state: State, stack: str, old: Mapping[str, WorkloadSpec], new: Mapping[str, WorkloadSpec]
) -> Iterator[str]:
    """Yield a warning for each volume that a settings change or rollback unmounts, saying what replaces it."""
    for name in sorted(old.keys() & new.keys()):
        after = {normalize_path(each.mount_path): strip_namespace(each.name) for each in new[name].volumes}
        for mount in old[name].volumes:
            path, volume = normalize_path(mount.mount_path), strip_namespace(mount.name)
            if mount.read_only or after.get(path) == volume:
                continue
            anonymous = _find_anonymous_volume(state, stack, name, path)
            if anonymous == volume and path not in after:
                continue
            if path in after:
                instead = f"It gets volume {after[path]} instead"
            elif anonymous:
                instead = f"It returns to the older data of its anonymous volume {anonymous}"
            else:
                instead = "Without a mount there, each deploy deletes what it writes"
            yield f"{name} no longer has the files of volume {volume} at {path}; the volume keeps them. {instead}"


def _find_anonymous_volume(state: State, stack: str, service: str, path: str) -> str:
    app = find_row_by_name(state, "apps", stack, service)
    row = None if app is None else state.app_volumes.get(app.name)
    mounts = (each for slot in (() if row is None else row.slots.values()) for each in (*slot.used, *slot.unused))
    return next((strip_namespace(each.volume) for each in mounts if each.place == ("", path)), "")


def _warn_of_new_build_method(plan: DeployPlan, previous: Rendering, variables: set[str]) -> Iterator[str]:
    rendering = plan.wanted.rendering
    old, new = previous.source.method, "" if rendering is None else rendering.source.method
    if not (old and new) or old == new:
        return
    text = f"this deploy changes the build method from {old} to {new}"
    deleted = {each.name for each in plan.changes if each.kind in ("app", "job") and each.verb == "delete"}
    if names := sorted(deleted - plan.wanted.specs.keys()):
        text += f", and deletes {', '.join(names)}"
    had = _list_variables(spec for name, spec in (previous.apps | previous.jobs).items() if name in names)
    if lost := sorted(had & variables - _list_variables(plan.wanted.workloads)):
        text += f"; no service gets the stack variables {', '.join(lost)}"
    yield text


def _warn_of_lost_variables(plan: DeployPlan, previous: Rendering, variables: set[str]) -> Iterator[str]:
    applied = previous.apps | previous.jobs
    is_compose = plan.wanted.project is not None
    advice = "; `env_file: .env` passes all of them on" if is_compose else ""
    for spec in (spec for spec in plan.wanted.workloads if spec.name in applied):
        if lost := sorted(_list_variables([applied[spec.name]]) & variables - _list_variables([spec])):
            yield f"{spec.name} no longer gets the stack variables {', '.join(lost)}{advice}"


def _list_variables(specs: Iterable[WorkloadSpec]) -> set[str]:
    containers = [each for spec in specs for _, each in spec.containers]
    mounts = (mount for each in containers for mount in (*each.secrets, *each.configs))
    return {name for each in containers for name in each.env} | {mount.env for mount in mounts if mount.env}
