"""Warns if a stack's `web` service is running but does not listen on its port."""

from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import strip_namespace
from consensus.queries.apps.awaited_ports import find_awaited_ports
from consensus.queries.apps.expected_ports import collect_declared_ports
from consensus.store.state import State
from runtime.health.port_verdict import describe_closed_ports

_STARTUP_GRACE_S = 10.0
"""The startup grace period before warning.

If the previous version listened on no port, a new replica counts as serving immediately, before its program has had
time to listen.
"""


def warn_if_web_port_not_listening(state: State, app: App, now_s: float) -> list[str]:
    """Return a warning if no replica listens on the port in the service's PORT variable.

    If a domain routes to the port, the node already reports that it is closed. Otherwise the node waits only briefly
    for the port to open, because the `web` service may be a background worker.
    """
    spec = app.spec
    if strip_namespace(app.name) != "web" or STACK_LABEL not in spec.labels:
        return []
    port = next((each for each in collect_declared_ports(spec) if str(each) == spec.env.get("PORT")), None)
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted and task.serving]
    if port is None or not tasks or any(task.status.ports is None or port in task.status.ports for task in tasks):
        return []
    task = min(tasks, key=lambda each: each.status.started_at_s or now_s)
    if now_s - (task.status.started_at_s or now_s) < _STARTUP_GRACE_S or find_awaited_ports(state, task) is not None:
        return []
    closed = describe_closed_ports(task.name, [port], is_late=True)
    if others := task.status.ports:
        return [
            f"{closed}; it listens on {', '.join(map(str, others))}: let the program listen on $PORT at 0.0.0.0, or run"
            f" `hivemind env set PORT={others[0]} -n {spec.namespace}`"
        ]
    return [f"{closed}; it listens on no TCP port, or on 127.0.0.1 only: a web server must bind $PORT to 0.0.0.0"]
