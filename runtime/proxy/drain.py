"""Drains a replica before it stops: waits for its HTTP requests in progress through any node's proxy.

Only the proxies know which connections carry a request, so the replica's node polls all of them. WebSockets are not
awaited: they do not end by themselves, and the app can close them cleanly when it receives its stop signal.

The last replica of a database also waits for the requests of the apps that depend on it. The proxies hold back new
requests to those apps meanwhile.
"""

import math
from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.queries.network.app_availability import Availability, assess_availability, list_runtime_dependents
from consensus.store.state import State
from runtime.container_access import GatewayError, NodeUnreachable
from runtime.peers.rpc import NodeRpc, Service
from runtime.proxy.haproxy import ProxyError

log = structlog.get_logger()

FIND_BUSY = Service("proxy.busy", list[str], list[str], timeout_s=3.0)
"""Returns which of the given tasks are handling a request from the called node's proxy."""
DRAIN_TIMEOUT_S = 30.0
"""The drain timeout while other replicas serve the app, unless the app's `stop_grace_period` is longer."""
_REMOVED_TASK_TIMEOUT_S = 10.0
"""The drain timeout for a replica that the cluster removed while this daemon was not running or connected."""
_POLL_S = 0.25


def choose_drain_timeout_s(state: State, task_id: str) -> float:
    """Return the drain timeout for a stopping task, or 0 if its requests are not awaited."""
    task = state.tasks.get(task_id)
    if task is None or task.run:
        return 0.0
    app = state.apps.get(task.app)
    if app is None:
        # A deleted app finishes its requests if another app has taken over its domain, as after a rename.
        routes = state.resolve_task_spec(task).routes
        return DRAIN_TIMEOUT_S if any(route.domain in state.apps_by_domain for route in routes) else 0.0
    grace_s = app.spec.stop_grace_period_s
    if not app.spec.routes or not app.spec.drain_timeout_s:
        return grace_s if _list_paused_dependent_replicas(state, task_id) else 0.0
    # Without another replica, the app may be down until this replica has stopped, and a single event stream would use
    # up any timeout.
    is_replaced = any(other.id != task_id and state.takes_traffic(other) for other in state.list_app_tasks(app.name))
    return max(grace_s, DRAIN_TIMEOUT_S) if is_replaced else grace_s


def _list_paused_dependent_replicas(state: State, task_id: str) -> list[str]:
    """Return the replicas of dependent apps whose new requests are held back because this task is stopping."""
    task = state.tasks.get(task_id)
    app = None if task is None else state.apps.get(task.app)
    if app is None or (app.spec.drain_timeout is not None and not app.spec.drain_timeout_s):
        return []
    held = [
        each for each in list_runtime_dependents(state, app) if any(route.hold_timeout_s for route in each.spec.routes)
    ]
    if not held or assess_availability(state, app) is not Availability.INTERRUPTED:
        return []
    return [replica.id for each in held for replica in state.list_app_tasks(each.name)]


class RequestDrain:
    """Polls all nodes for requests to this node's stopping replicas, and responds to other nodes' polls.

    Args:
        find_busy: implements `FIND_BUSY` on this node. Raises ProxyError.
        may_choose: returns whether this node's proxy may still send new requests to a task.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        get_state: Callable[[], State],
        find_busy: Callable[[list[str]], Awaitable[list[str]]],
        may_choose: Callable[[str], bool],
    ) -> None:
        self._nodes = nodes
        self._get_state = get_state
        self._find_busy = find_busy
        self._may_choose = may_choose
        self._waiting: list[frozenset[str]] = []
        """The tasks that each caller of `wait` waits for."""
        self._asking = trio.Lock()
        self._asked_at_s = -math.inf
        self._asked: frozenset[str] = frozenset()
        self._busy_by_node: dict[str, list[str]] = {}
        nodes.serve(FIND_BUSY, self._handle_find_busy)

    async def wait(self, task_id: str) -> None:
        """Wait until no proxy has a request in progress for the task, or until the task's drain timeout expires."""
        # The proxy kept running without the daemon, so it may still route to a replica that the agent already knows is
        # removed.
        is_missed = task_id not in self._get_state().tasks and self._may_choose(task_id)
        bound_s = _REMOVED_TASK_TIMEOUT_S if is_missed else choose_drain_timeout_s(self._get_state(), task_id)
        if not bound_s:
            return
        awaited = frozenset((task_id, *_list_paused_dependent_replicas(self._get_state(), task_id)))
        self._waiting.append(awaited)
        # An earlier poll may have found a dependent replica idle before its requests were held back.
        self._asked -= awaited
        try:
            with trio.move_on_after(bound_s) as bound:
                # HAProxy sends no notification when a request ends, so poll.
                while (is_missed and self._may_choose(task_id)) or await self._has_requests_in_progress(awaited):  # noqa: ASYNC110
                    await trio.sleep(_POLL_S)
        finally:
            self._waiting.remove(awaited)
        if bound.cancelled_caught:
            log.warning("stopped_with_open_requests", task=task_id, after_s=bound_s)

    async def _has_requests_in_progress(self, task_ids: frozenset[str]) -> bool:
        """Return whether any of `task_ids` has a request in progress on any node.

        All draining replicas share one round of polls.
        """
        async with self._asking:
            if not task_ids <= self._asked or trio.current_time() >= self._asked_at_s + _POLL_S:
                asked = frozenset[str]().union(*self._waiting)
                node_ids = [node.id for node in self._get_state().nodes.values() if node.tasks_count_as_alive]
                self._busy_by_node = {each: self._busy_by_node.get(each, []) for each in node_ids}
                async with trio.open_nursery() as nursery:
                    for node_id in node_ids:
                        nursery.start_soon(self._poll_node, node_id, sorted(asked))
                self._asked, self._asked_at_s = asked, trio.current_time()
            return not all(map(task_ids.isdisjoint, self._busy_by_node.values()))

    async def _poll_node(self, node_id: str, task_ids: list[str]) -> None:
        try:
            self._busy_by_node[node_id] = await self._nodes.call(node_id, FIND_BUSY, task_ids)
        except GatewayError as error:
            # Keep the node's last response. A node that never responded delays nothing: it may be down, or run an older
            # version.
            log.info("requests_unknown", node=node_id, reason=str(error))

    async def _handle_find_busy(self, task_ids: list[str]) -> list[str]:
        try:
            return await self._find_busy(task_ids)
        except ProxyError as error:
            raise NodeUnreachable(str(error)) from error
