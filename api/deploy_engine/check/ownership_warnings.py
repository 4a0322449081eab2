"""Warns when a deploy takes an app or job away from the stack or Helm release that owns it."""

from collections.abc import Iterable, Iterator

from api.deploy_engine.model.desired_state import OWNER, DeployNote, Owner
from api.deploy_engine.plan.changes import PlannedChange
from consensus.model.app_spec import STACK_LABEL
from consensus.model.workload import WorkloadSpec


def warn_of_ownership_changes(namespace: str, planned: Iterable[PlannedChange]) -> Iterator[DeployNote]:
    """Yield a note for each update after which an app or job no longer belongs to its owner.

    A manifest replaces any object with its name, including that object's domains and mounts, and the owner's next
    deploy is then rejected.
    """
    for each in planned:
        if not (isinstance(each.before, WorkloadSpec) and isinstance(each.after, WorkloadSpec)):
            continue
        for label in (STACK_LABEL, OWNER):
            if (name := each.before.labels.get(label)) and name != each.after.labels.get(label):
                text = f"leaves the {Owner(label, name)}, and loses the settings that it had there"
                if each.kind == "app":
                    text += f"; `hivemind app rollback {each.name} -n {namespace}` reverts that"
                yield DeployNote(f"{each.kind} {each.name}", text)
