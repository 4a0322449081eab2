"""Finds removed containers whose logs their nodes still retain.

The replicated state no longer knows these containers, so all nodes are queried.
"""

from collections.abc import Iterable

from api.containers.fan_out import query_nodes
from api.containers.log_cursor import MissingLog, MissingLogNotice
from api.dispatch.call import Call
from consensus.model.task import Task
from runtime.container_access import LogLine
from runtime.container_gateway.local_handlers import FORMER, RemovedContainersRequest
from runtime.logs.removed_container import FormerContainer


async def find_removed_app_containers(call: Call, apps: Iterable[tuple[str, str]]) -> tuple[list[Task], list[LogLine]]:
    """Return the removed containers of `apps`, and log messages about nodes that did not respond.

    `apps` holds pairs of a namespace and an unqualified app name.
    """
    tasks: list[Task] = []
    silent: dict[str, str] = {}
    for namespace, app in apps:

        async def ask(node_id: str, namespace: str = namespace, app: str = app) -> list[FormerContainer]:
            return await call.deps.nodes.call(node_id, FORMER, RemovedContainersRequest(namespace=namespace, app=app))

        found, problems = await query_nodes(call.state, None, ask)
        readable = (
            former.task for each in found.values() for former in each if call.may_read(namespace, former.provenance)
        )
        tasks += [task for task in readable if task.id not in call.state.tasks]
        silent.update({problem.node_id: problem.message for problem in problems})
    notices: list[LogLine] = [
        MissingLogNotice(
            "stderr",
            call.now_s,
            f"[hivemind: the removed containers of {node_id} are missing: {why}]".encode(),
            missing=MissingLog(container_id=None, node_id=node_id, message=why),
        )
        for node_id, why in silent.items()
    ]
    return sorted(tasks, key=lambda task: (task.created_at_s, task.id)), notices


async def find_removed_container(call: Call, container_id: str) -> Task | None:
    """Return a removed container by ID, or None if no node still has its log or the client may not read it."""

    async def ask(node_id: str) -> list[FormerContainer]:
        return await call.deps.nodes.call(node_id, FORMER, RemovedContainersRequest(container_id=container_id))

    found, _ = await query_nodes(call.state, None, ask)
    visible = (former for each in found.values() for former in each if call.reach.holds(former.namespace))
    return next((former.task for former in visible if call.may_read(former.namespace, former.provenance)), None)
