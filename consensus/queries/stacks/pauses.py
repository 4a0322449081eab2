"""Finds a stack's paused services: those that a user has stopped, scaled to zero or suspended individually.

`StackState.paused` stores that decision, and a service is paused while it is also stopped. The name stays there when a
deploy starts the service, so that the deploy's rollback returns to the pause.
"""

from consensus.model.app import App
from consensus.model.job import Job
from consensus.model.namespace import format_for_command
from consensus.queries.apps.dependencies import is_app_stopped, is_migration
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.store.state import State


def get_pause_records(state: State, stack: str) -> tuple[str, ...]:
    """Return the names in `StackState.paused`, whether or not their services are stopped now."""
    row = state.stack_states.get(stack)
    return () if row is None else row.paused


def list_paused_services(state: State, stack: str) -> list[str]:
    """Return the names of the stack's paused apps and scheduled jobs.

    A service that the files or settings turn off is not paused. Nor is a migration, because new code must not run
    without it.
    """
    if not (names := get_pause_records(state, stack)):
        return []
    rendering = find_rendering(state, stack)
    apps, jobs = ({}, {}) if rendering is None else (rendering.apps, rendering.jobs)
    disabled = {name for name, spec in apps.items() if not (spec.replicas or spec.is_global)}
    disabled |= {name for name, spec in jobs.items() if spec.suspended}
    return [name for name in names if name not in disabled and _is_pausable_and_stopped(state, stack, name)]


def find_service(state: State, stack: str, name: str) -> App | Job | None:
    found: App | Job | None = find_row_by_name(state, "apps", stack, name)
    return found or find_row_by_name(state, "jobs", stack, name)


def is_service_stopped(state: State, service: App | Job) -> bool:
    """Return whether an app is stopped, or a request has suspended a job's schedule."""
    if isinstance(service, App):
        return is_app_stopped(state, service)
    return service.is_paused and service.spec.schedule is not None


def format_resume_command(state: State, stack: str, name: str) -> str:
    """Return the command that resumes a paused service, in backticks."""
    verb = "job resume" if isinstance(find_service(state, stack, name), Job) else "start"
    return f"`hivemind {verb} {format_for_command(name, stack)}`"


def _is_pausable_and_stopped(state: State, stack: str, name: str) -> bool:
    service = find_service(state, stack, name)
    if service is None or (isinstance(service, App) and is_migration(state, service)):
        return False
    return is_service_stopped(state, service)
