"""Chooses the next steps for replicas whose volumes or host paths are on a drained or cordoned node."""

from collections.abc import Iterable, Iterator

from api.interfaces.next_step import NextStep
from api.views.stack_summary import format_name_list
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.queries.nodes.stranded_tasks import list_stranded_volumes
from consensus.queries.volumes.host_path_homes import map_pinned_paths
from consensus.store.state import State


def find_inactive_home(state: State, task: Task) -> str | None:
    """Return the node in maintenance that has the task's data, so that no other node would help it."""
    homes = (*(each.node_id for each in list_stranded_volumes(state, task)), *map_pinned_paths(state, task).values())
    return next((each for each in homes if (node := state.nodes.get(each or "")) and node.maintenance), None)


def list_activation_steps(state: State, tasks: Iterable[Task]) -> Iterator[NextStep]:
    """Yield a step for each node in maintenance that has the data of some of the unplaced `tasks`."""
    for node_id, waiting in _group_by_inactive_home(state, tasks).items():
        names = sorted({strip_namespace(task.app) for task in waiting})
        text = f"The data of {format_name_list(names)} is on node {node_id}, which accepts no containers. Activate it."
        yield NextStep(action="view_nodes", text=text, command=("node", "activate", node_id), service=names[0])


def list_path_move_steps(state: State, tasks: Iterable[Task]) -> Iterator[NextStep]:
    """Yield the alternative to the activation: a move of the host paths, if the tasks have no other data there."""
    paths: set[str] = set()
    for node_id, waiting in _group_by_inactive_home(state, tasks).items():
        for task in waiting:
            volumes = list_stranded_volumes(state, task)
            if any(each.type != "hostpath" for each in volumes):
                return
            paths.update(normalize_path(each.path or "") for each in volumes)
            paths.update(path for path, each in map_pinned_paths(state, task).items() if each == node_id)
    for number, path in enumerate(sorted(paths)):
        yield make_path_move_step(path, (path, "NODE"), is_alternative=not number)


def make_path_move_step(path: str, arguments: tuple[str, ...], *, is_alternative: bool = True) -> NextStep:
    """Return the step that moves a host path. `arguments` are those of `volume move`."""
    start = "Or stop" if is_alternative else "Stop"
    return NextStep(
        action="view_nodes",
        text=f"{start} the apps that use {path}, put its files on another node, and move it there.",
        person="supply_value",
        template=("volume", "move", *arguments),
        is_alternative=is_alternative,
    )


def _group_by_inactive_home(state: State, tasks: Iterable[Task]) -> dict[str, list[Task]]:
    groups: dict[str, list[Task]] = {}
    for task in tasks:
        if (node_id := find_inactive_home(state, task)) is not None:
            groups.setdefault(node_id, []).append(task)
    return dict(sorted(groups.items()))
