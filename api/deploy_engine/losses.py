"""Warnings about the services and stack variables that are lost when a stack gets other kinds of files. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from api.deploy_engine.stages import Plan
from consensus.model.stack_rendering import Rendering
from consensus.model.workload import WorkloadSpec


def warn_of_losses(plan: Plan, previous: Rendering, *, dry_run: bool) -> list[str]:
    """Return the warnings for a deploy of files that replaces the `previous` rendering."""
    variables = set() if plan.wanted.settings is None else set(plan.wanted.settings.all_variables)
    # Dry runs come without the files, which tell a generated project from a compose file.
    of_method = () if dry_run else _warn_of_new_method(plan, previous, variables)
    return [*of_method, *_warn_of_lost_variables(plan, previous, variables)]


def _warn_of_new_method(plan: Plan, previous: Rendering, variables: set[str]) -> Iterator[str]:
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


def _warn_of_lost_variables(plan: Plan, previous: Rendering, variables: set[str]) -> Iterator[str]:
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
