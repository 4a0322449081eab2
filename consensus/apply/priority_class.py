"""Applies commands that create and delete scheduling priority classes. Built-in ones cannot be deleted."""

from collections.abc import Iterator

from consensus.apply.draft import Draft
from consensus.commands import CreatePriorityClass, DeletePriorityClass
from consensus.model.priority import BUILT_IN, PriorityClass
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.store import secondary_indexes
from consensus.store.state import State


def create(draft: Draft, command: CreatePriorityClass) -> AnyOutcome:
    name = command.priority_class.name
    if name in draft.state.map_priority_classes():
        return conflict(f"priority class {name!r} already exists")
    draft.put(command.priority_class)
    return Done()


def _list_specs_that_may_use_class(state: State, priority_class: str) -> Iterator[WorkloadSpec]:
    """Yield the specs that may use a priority class, including any that active deployments may apply or restore."""
    for table, lookup in secondary_indexes.BY_PRIORITY_CLASS.items():
        yield from (getattr(state, table)[key].spec for key in state.find(lookup, priority_class))
    for name in state.changing_apps:
        app = state.apps[name]
        deployment, standby = state.find_active_deployment(app), app.standby
        revisions = () if deployment is None else (deployment.old_revision, *deployment.new_revisions)
        for revision in (*revisions, *(() if standby is None else (standby.revision,))):
            yield state.specs[name, revision]


def delete(draft: Draft, command: DeletePriorityClass) -> AnyOutcome:
    if command.name in BUILT_IN:
        return conflict(f"priority class {command.name!r} is built in")
    if command.name not in draft.state.priority_classes:
        return not_found("priority class", command.name)
    users = sorted(
        {
            spec.name
            for spec in _list_specs_that_may_use_class(draft.state, command.name)
            if spec.priority_class == command.name
        }
    )
    if users:
        return conflict(f"priority class {command.name!r} is used by {', '.join(users[:5])}")
    draft.delete(PriorityClass, command.name)
    return Done()
