"""Records which services of a stack a user has paused. See `consensus.queries.stacks.pauses`.

Each command that stops one service records a pause. `stack stop` and deploys use the same commands, and end their log
entry with one that removes these records again.
"""

from collections.abc import Iterable

from consensus.apply import app, deployment, job, stack_state
from consensus.apply.draft import Draft
from consensus.apply.stack_objects import list_stack_members
from consensus.commands import CreateDeployment, RecordStackStop, ScaleApp, StopApp, SuspendJob
from consensus.log.feature_levels import PAUSES
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.job import Job
from consensus.model.namespace import strip_namespace
from consensus.outcomes import AnyOutcome, Done, Refusal
from consensus.queries.stacks.pauses import get_pause_records, is_service_stopped
from consensus.store.state import State


def scale_app(draft: Draft, command: ScaleApp) -> AnyOutcome:
    outcome = app.scale(draft, command)
    is_pause = not command.replicas and not command.reason
    return _record_pause(draft, draft.state.apps.get(command.name), outcome) if is_pause else outcome


def stop_app(draft: Draft, command: StopApp) -> AnyOutcome:
    outcome = app.stop(draft, command)
    return _record_pause(draft, draft.state.apps.get(command.name), outcome)


def suspend_job(draft: Draft, command: SuspendJob) -> AnyOutcome:
    outcome = job.set_suspended(draft, command)
    return _record_pause(draft, draft.state.jobs.get(command.name), outcome) if command.suspended else outcome


def create_deployment(draft: Draft, command: CreateDeployment) -> AnyOutcome:
    """Create a deployment. One that scales a running app to zero is a pause."""
    before, change = draft.state.apps.get(command.app), command.change
    outcome = deployment.create(draft, command)
    replicas = change.spec.replicas if change.replicas is None and change.spec is not None else change.replicas
    is_pause = replicas == 0 and before is not None and before.spec.replicas > 0 and not before.spec.is_global
    return _record_pause(draft, before, outcome) if is_pause else outcome


def record_stack_stop(draft: Draft, command: RecordStackStop) -> AnyOutcome:
    store_pauses(draft, command.stack, set(get_pause_records(draft.state, command.stack)).difference(command.services))
    return Done()


def derive_pauses(draft: Draft) -> None:
    """Record the pauses that predate the feature level `PAUSES`."""
    for stack in sorted(draft.state.stack_states):
        store_pauses(draft, stack, infer_pauses(draft.state, stack))


def infer_pauses(state: State, stack: str) -> list[str]:
    """Return the paused services of a stack whose state or backup predates the feature level `PAUSES`.

    `stack stop` stops every service, so it cannot have stopped those of a stack in which another service still runs.
    """
    jobs = (each for each in list_stack_members(state, "jobs", stack) if not each.unpaused_spec.suspended)
    services = [*list_stack_members(state, "apps", stack), *(each for each in jobs if each.spec.schedule)]
    stopped = [strip_namespace(each.name) for each in services if is_service_stopped(state, each)]
    return stopped if len(stopped) < len(services) else []


def store_pauses(draft: Draft, stack: str, names: Iterable[str]) -> None:
    paused = tuple(sorted(set(names)))
    if draft.state.feature_level >= PAUSES and paused != get_pause_records(draft.state, stack):
        stack_state.update(draft, stack, paused=paused)


def _record_pause(draft: Draft, service: App | Job | None, outcome: AnyOutcome) -> AnyOutcome:
    """Record a pause of `service` if it belongs to a stack, unless `outcome` is a refusal. Return `outcome`."""
    if service is not None and not isinstance(outcome, Refusal):
        stack = service.spec.namespace
        if service.spec.labels.get(STACK_LABEL) == stack:
            store_pauses(draft, stack, (*get_pause_records(draft.state, stack), strip_namespace(service.name)))
    return outcome
