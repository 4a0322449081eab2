"""Stops the replicas of deleted apps in reverse dependency order.

A replica's stop signal is delayed until the deleted apps that depend on it have exited. For apps that still exist, the
leader orders the stops. The leader does so by keeping their replicas in the desired state. That cannot work for a
deleted app, because a new app with the same name would adopt those replicas.
"""

import structlog
import trio

from consensus.queries.apps.stop_order import find_stopping_dependents, may_be_running
from consensus.replica.state_machine import StateMachine

log = structlog.get_logger()


async def wait_for_dependent_apps_to_stop(fsm: StateMachine, task_id: str) -> None:
    """Wait until the deleted apps that depend on this task's app have stopped, or their maximum stop time passes."""
    task = fsm.state.tasks.get(task_id)
    if task is None or task.run or task.app in fsm.state.apps:
        return
    dependents = find_stopping_dependents(fsm.state, fsm.state.specs[task.app, task.revision])
    with trio.move_on_after(dependents.bound_s):
        while True:
            state, index = fsm.state, fsm.watch.index
            if not any(
                each in state.tasks and may_be_running(state, state.tasks[each]) for each in dependents.task_ids
            ):
                return
            await fsm.watch.wait_past_index(index)
    log.warning("stopped_before_dependents", task=task_id, after_s=dependents.bound_s)
