"""WebSocket routes that run commands in containers, and forward connections to their ports."""

import secrets

import msgspec
import trio

from api.admission.host_access.privileged_containers import RequestAuthor, authorise_container_access
from api.containers import exec_socket
from api.containers.replica_containers import CONTAINER, resolve_container_name
from api.dispatch.websocket_routes import SocketCall, SocketRoute
from api.http.errors import InvalidRequest, NotFound, require_feature_level
from api.http.parameter import Kind, Parameter
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import Access
from consensus.model.task import Task
from runtime.container_access import ExecStream, GatewayError
from runtime.engine.docker.exec_kill import KILL_TIMEOUT_S, MARKER_VARIABLE, SCRIPT

_EXEC_SETTINGS_LEVEL = 3
"""The feature level from which all nodes support a command's user, working directory and environment."""


async def exec_in_container(call: SocketCall) -> None:
    """Run a command in a container. Each binary message starts with its channel: 0 stdin, 1 stdout, 2 stderr."""
    query, deps, task = call.query, call.services.deps, _require_accessible_task(call)
    command, tty = exec_socket.parse_command(query.text("command")), query.boolean("tty")
    container = resolve_container_name(deps.replica.state.resolve_task_spec(task), query.text("container"))
    columns = query.integer("columns", least=1, most=exec_socket.MAX_SIZE)
    rows = query.integer("rows", least=1, most=exec_socket.MAX_SIZE)
    user, workdir, env = query.text("user") or "", query.text("workdir") or "", _parse_env_parameter(query.text("env"))
    if user or workdir or env:
        require_feature_level(deps.replica.state.feature_level, _EXEC_SETTINGS_LEVEL)
    _record_in_audit_log(call, task, "exec", " ".join(command))
    mark = secrets.token_hex(8) if deps.replica.state.feature_level >= _EXEC_SETTINGS_LEVEL else ""
    env = {**env, MARKER_VARIABLE: mark} if mark else env
    opened = deps.containers.exec(task, command, tty=tty, container=container, env=env, user=user, workdir=workdir)
    async with opened as stream:
        await call.socket.accept()
        if tty and columns is not None and rows is not None:
            await stream.resize(columns=columns, rows=rows)
        try:
            await _relay_socket_to_stream(call, stream)
        finally:
            # If the connection ends for any other reason, the command keeps running, as with docker exec.
            if mark and call.identity.is_revoked(deps.replica.state):
                await _kill_exec_processes(call, task, container, user, mark)


async def _kill_exec_processes(call: SocketCall, task: Task, container: str, user: str, mark: str) -> None:
    """Kill all processes of a command whose user has lost access. The client may already have disconnected."""
    command = ["/bin/sh", "-c", SCRIPT, f"{MARKER_VARIABLE}={mark}"]
    problem = f"timed out after {KILL_TIMEOUT_S:g} s"
    with trio.move_on_after(KILL_TIMEOUT_S, shield=True):
        try:
            async with call.services.deps.containers.exec(
                task, command, tty=False, container=container, user=user
            ) as it:
                while (await it.receive())[1]:
                    pass
                problem = "" if (code := await it.exit_code()) == 0 else f"exit code {code}"
        except GatewayError as error:
            problem = str(error)
    if problem:
        _record_in_audit_log(call, task, "exec", f"the command of a user without access may still run: {problem}")


def _parse_env_parameter(text: str | None) -> dict[str, str]:
    """Parse the `env` parameter, a JSON object of strings. Raises InvalidRequest."""
    try:
        return {} if text is None else msgspec.json.decode(text, type=dict[str, str])
    except msgspec.MsgspecError as error:
        raise InvalidRequest(f"parameter 'env': expected a JSON object of strings: {error}") from None


async def forward_port(call: SocketCall) -> None:
    """Connect to a container's port.

    Each binary message starts with its channel. Channel 0 carries data to the port, and channel 1 carries data from it.
    """
    deps, task = call.services.deps, _require_accessible_task(call)
    port = call.query.integer("port", least=1, most=65535)
    if port is None:
        raise InvalidRequest("parameter 'port': expected a port of the container, got none")
    _record_in_audit_log(call, task, "port-forward", f"port {port}")
    async with deps.containers.connect(task, port) as stream:
        await call.socket.accept()
        await _relay_socket_to_stream(call, stream)


def _require_accessible_task(call: SocketCall) -> Task:
    """Return the container that the path names, if the client may exec into it. Raises NotFound, PermissionDenied."""
    container_id = call.path["container_id"]
    task = call.services.deps.replica.state.tasks.get(container_id)
    if task is None:
        raise NotFound(f"there is no container {container_id!r}")
    authorise_container_access(
        call.services.deps.replica.state, RequestAuthor(call.identity, call.reach), task, f"container {task.id}"
    )
    return task


def _record_in_audit_log(call: SocketCall, task: Task, action: str, message: str) -> None:
    """Record an exec or port-forward action in the audit log."""
    call.services.journal.record_request(
        call.identity,
        address=call.address,
        action=f"WS /containers/{{container_id}}/{action}",
        target=f"/containers/{task.id}/{action}",
        outcome="done",
        message=message,
    )


async def _relay_socket_to_stream(call: SocketCall, stream: ExecStream) -> None:
    await exec_socket.relay_exec_session(
        call.socket,
        stream,
        call.services.closing,
        check_s=call.services.deps.settings.heartbeat_s,
        still_allowed=call.still_allowed,
    )


SOCKETS = (
    SocketRoute(
        path="/containers/{container_id}/exec",
        access=Access.OPERATE,
        permission="containers:exec",
        place=RouteTargetRow("tasks", "container_id"),
        handler=exec_in_container,
        parameters=(
            Parameter(
                "command",
                description="the command as text, which is split as in a shell, or as a JSON list; sh by default",
            ),
            CONTAINER,
            Parameter("user", description="the command's user, by name or number; by default the container's"),
            Parameter("workdir", description="the command's working directory; by default the container's"),
            Parameter("env", description="more environment variables, as a JSON object"),
            Parameter("tty", Kind.BOOLEAN, "whether the command gets a terminal"),
            Parameter("columns", Kind.INTEGER, "the terminal's width"),
            Parameter("rows", Kind.INTEGER, "the terminal's height"),
        ),
    ),
    SocketRoute(
        path="/containers/{container_id}/port-forward",
        access=Access.OPERATE,
        permission="containers:exec",
        place=RouteTargetRow("tasks", "container_id"),
        handler=forward_port,
        parameters=(Parameter("port", Kind.INTEGER, "a port on which the container listens, declared or not"),),
    ),
)
