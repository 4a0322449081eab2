"""Resolves short container names, such as ``web`` or ``web.2`` for ``web.2.d05bb500bb``."""

import re
from collections.abc import Callable

from consensus.model.task import Task, TaskState
from consensus.queries.namespace_authorization import WORKLOADS
from consensus.store.state import State

_NUMBERED = re.compile(r"(?P<name>.+)[.-](?P<slot>[0-9]{1,9})")


def resolve_container_id(state: State, reference: str, find: Callable[[str, str], str | None]) -> str:
    """Resolve `reference` to a container ID, or return it unchanged if nothing matches.

    An app's or job's name means its first container, and NAME.N or NAME-N means the container in slot N. Running
    containers are preferred to others, and newer to older. IDs and names take precedence over slot numbers: ``web-1``
    means the app of that name, if one exists.

    Args:
        find: looks up a row's key by table and name, like `NameResolver.find_visible_key`.
    """
    if reference in state.tasks:
        return reference
    for table in WORKLOADS:
        if (name := find(table, reference)) is not None:
            return _pick_preferred_container(state.list_app_tasks(name)) or reference
    numbered = _NUMBERED.fullmatch(reference)
    if numbered is not None:
        for table in WORKLOADS:
            if (name := find(table, numbered["name"])) is not None:
                slot = int(numbered["slot"])
                return (
                    _pick_preferred_container([task for task in state.list_app_tasks(name) if task.slot == slot])
                    or reference
                )
    return reference


def _pick_preferred_container(tasks: list[Task]) -> str | None:
    if not tasks:
        return None
    return min(
        tasks,
        key=lambda task: (
            task.status.state is not TaskState.RUNNING,
            task.is_finished_job_attempt,
            task.slot,
            -task.created_at_s,
        ),
    ).id
