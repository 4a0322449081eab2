"""API routes for containers on all nodes: their details, logs and resource usage."""

from collections import deque
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.containers import removed_containers
from api.containers.app_logs import LogQuery, LogSource, make_app_log_source, merge_logs
from api.containers.log_cursor import HEADER, LogCursor, MissingLog, MissingLogNotice
from api.containers.log_reader import LogReader
from api.containers.log_stream import (
    EVENTS,
    FRAMES,
    MULTIPLEXED,
    TEXT,
    LogFormat,
    LogStreamBody,
    encode_multiplexed_frames,
    format_text,
    make_timestamped_format,
    prefix_timestamps,
)
from api.containers.replica_containers import CONTAINER as CONTAINER_NAME
from api.containers.replica_containers import resolve_container_name
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_resource_list_page
from api.http.errors import InvalidRequest, NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import RawResponse, Response, StreamedResponse
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.views.container import (
    ContainerDetail,
    ContainerItem,
    find_revision_number,
    is_engine_down,
    is_node_daemon_restarting,
    is_state_unknown,
    make_container_detail,
    make_container_item,
)
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.encoding.timestamp import format_utc
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import split, strip_namespace
from consensus.model.task import Task, TaskState
from consensus.model.workload import WorkloadSpec
from consensus.store import secondary_indexes
from runtime.container_access import GatewayError, LogLine, LogSearch
lazy from api.containers.masked_logs import MaskedLogReader

MAX_LOG_BYTES = 8 * 1024 * 1024
LAST_CHECK_WAIT_S = 1.0
MAX_SEARCH_LENGTH = 1000
_EXEC = RequiredPermission(Access.OPERATE, "containers:exec")


class LogsAnswer(Struct, frozen=True):
    """Logs as text.

    Attributes:
        truncated: whether older lines were left out because the logs exceed 8 MiB.
        missing: the logs that could not be read. `logs` has a notice in the place of each.
    """

    logs: str
    truncated: bool
    missing: list[MissingLog] = []


class StatsAnswer(Struct, frozen=True, kw_only=True):
    """The resource usage of a container, in bytes unless the field says otherwise.

    Attributes:
        cpu_usage: percent of one core.
    """

    cpu_usage: float
    memory_usage: int
    memory_limit: int | None
    network_rx: int | None
    network_tx: int | None
    block_read: int | None
    block_write: int | None
    timestamp: str


def require_task(call: Call) -> Task:
    """Return the task (container) that the request's path names. Raises NotFound."""
    return call.require_row_named_in_path(call.state.tasks, "container_id", "container")


def require_placed_task(call: Call) -> Task:
    """Return the task (container) that the request's path names.

    Raises NotFound if the task does not exist, or is not placed on a node.
    """
    task = require_task(call)
    if task.node_id is None and task.has_completed:
        raise NotFound(f"container {task.id!r} has completed on a node that was removed since")
    if task.node_id is None:
        raise NotFound(f"container {task.id!r} is not placed on a node yet: {task.placement_message or 'pending'}")
    return task


CONTAINER = ResourceType(
    name="Container",
    plural="containers",
    permission="containers:read",
    table="tasks",
    rank=lambda task: (task.app, task.slot, task.created_at_s),
    finders={
        "app": lambda state, name: (
            key for app in state.list_workload_keys_by_name(name) for key in state.task_ids_by_app.get(app, ())
        ),
        "node_id": lambda state, node_id: (task.id for task in state.list_node_tasks(node_id)),
    },
    item=lambda context, key: make_container_item(context.state, context.state.tasks[key]),
    detail=lambda context, key: make_container_detail(context.state, context.state.tasks[key], last_check_s=None),
    listing=ListEndpointSpec("containers", ContainerItem, {"node": "node_id", "health": "health.status"}),
    type=ContainerDetail,
    strings={"app": "app_name"},
    env_need=_EXEC,
)


async def list_containers(call: Call) -> Response:
    """List the containers."""
    context, items = call.read_context, call.services.items
    state = context.state
    # Otherwise the items of deleted tasks would stay cached until the cache is full.
    items.trim(2 * len(state.tasks))

    def item(key: str) -> ContainerItem:
        task = state.tasks[key]
        # An item depends on its task and on these values, which come from other rows.
        derived = (
            is_state_unknown(state, task),
            is_node_daemon_restarting(state, task),
            is_engine_down(state, task),
            find_revision_number(state, task),
        )
        return items.get((task.id, *derived), task, lambda: make_container_item(state, task))

    return await make_resource_list_page(call, CONTAINER, context, item)


async def get_container(call: Call) -> Response:
    """Get a container with its settings."""
    task, context = require_task(call), call.read_context
    detail = make_container_detail(context.state, task, last_check_s=await _fetch_last_health_check_time_s(call, task))
    return Response(CONTAINER.hide_env_values(context, task.id, detail))


async def _fetch_last_health_check_time_s(call: Call, task: Task) -> float | None:
    """Return the time of the last health check, or None if the node does not report it within `LAST_CHECK_WAIT_S`."""
    if task.node_id is None or task.status.state is not TaskState.RUNNING:
        return None
    with trio.move_on_after(LAST_CHECK_WAIT_S):
        try:
            return (await call.deps.containers.health(task)).last_check_s
        except GatewayError:
            return None
    return None


def parse_log_query(call: Call) -> LogQuery:
    """Parse the request's parameters into a log query. Raises InvalidRequest."""
    query = call.query
    selection = LogQuery(
        tail=query.integer("tail"),
        since_s=query.time_s("since"),
        until_s=query.time_s("until"),
        follow=query.boolean("follow"),
        search=_parse_log_search(call),
    )
    if selection.since_s is not None and selection.until_s is not None and selection.until_s < selection.since_s:
        raise InvalidRequest("parameter 'until': expected a time after 'since'")
    cursor = _parse_log_cursor(call)
    if cursor is None or cursor.resumes_at_s is None:
        return selection
    # Container engines round timestamps, so start slightly before the cursor.
    return replace(selection, tail=None, since_s=max(selection.since_s or 0.0, cursor.resumes_at_s - 1.0) or None)


def _parse_log_cursor(call: Call) -> LogCursor | None:
    """Return the cursor of a client that can resume a followed log, or None. Raises InvalidRequest."""
    header = call.headers.get(HEADER)
    if header is None or _choose_log_format(call) is not FRAMES or not call.query.boolean("follow"):
        return None
    return LogCursor(header, 0.0 if call.query.integer("tail") is None else call.now_s)


def _parse_log_search(call: Call) -> LogSearch | None:
    text, ignore_case = call.query.text("grep"), call.query.boolean("ignore_case")
    if text is None:
        if ignore_case:
            raise InvalidRequest("parameter 'ignore_case': expected together with 'grep'")
        return None
    if not 0 < len(text) <= MAX_SEARCH_LENGTH or "\n" in text:
        raise InvalidRequest(f"parameter 'grep': expected a text of 1 to {MAX_SEARCH_LENGTH} characters on one line")
    return LogSearch(text, ignore_case)


def _choose_log_format(call: Call) -> LogFormat | None:
    """Return the streaming format that the Accept header requests, or None."""
    accepted = call.headers.get("accept", "")
    return FRAMES if MULTIPLEXED in accepted else EVENTS if "text/event-stream" in accepted else None


def make_log_stream(call: Call, lines: AbstractAsyncContextManager[AsyncIterator[list[LogLine]]]) -> StreamedResponse:
    form = _choose_log_format(call) or TEXT
    if call.query.boolean("timestamps"):
        form = make_timestamped_format(form)
    body = LogStreamBody(
        lines,
        form,
        call.services.closing,
        call.deps.cluster,
        check_s=call.deps.settings.heartbeat_s,
        still_allowed=call.still_allowed,
        cursor=_parse_log_cursor(call),
    )
    return StreamedResponse(body, form.content_type)


async def collect_newest_log_lines(
    lines: AbstractAsyncContextManager[AsyncIterator[list[LogLine]]],
) -> tuple[list[LogLine], int]:
    """Collect the newest log lines, up to `MAX_LOG_BYTES`, and also return the number of older lines dropped.

    Notices of missing logs are never dropped.
    """
    kept: deque[LogLine] = deque()
    notices: list[LogLine] = []
    size, left_out = 0, 0
    async with lines as iterator:
        async for batch in iterator:
            if batch and isinstance(batch[0], MissingLogNotice):
                notices += batch
                continue
            kept += batch
            size += sum(len(line.text) + 1 for line in batch)
            while size > MAX_LOG_BYTES:
                size -= len(kept.popleft().text) + 1
                left_out += 1
    return [*kept, *notices], left_out


def _format_logs_response(call: Call, lines: list[LogLine], left_out: int) -> Response | RawResponse:
    if call.query.boolean("timestamps"):
        lines = prefix_timestamps(lines)
    if _choose_log_format(call) is not FRAMES:
        missing = [line.missing for line in lines if isinstance(line, MissingLogNotice) and line.missing]
        return Response(LogsAnswer(format_text(lines), left_out > 0, missing))
    if left_out:
        words = f"[hivemind: {left_out} older lines are left out: --tail or --since show fewer, and --follow all]"
        lines = [LogLine("stderr", lines[0].timestamp_s, words.encode()), *lines]
    return RawResponse(encode_multiplexed_frames(lines), MULTIPLEXED)


def _choose_log_reader(call: Call) -> LogReader:
    """Return a log reader that masks secrets, except in namespaces where the client can read them anyway."""
    trusted = [call.identity.get_allowed_namespaces(each) for each in (VIEW_ENV, _EXEC)]
    return MaskedLogReader(
        call.deps.containers,
        call.deps.replica,
        call.deps.secret_values.open,
        shows_secrets=lambda namespace: any(each.holds(namespace) for each in trusted),
    )


async def _find_task_with_logs(call: Call) -> Task:
    """Return the task (container) that the path names, including a removed task whose log a node still has."""
    container_id = call.path["container_id"]
    if container_id not in call.state.tasks:
        for key in call.state.find(secondary_indexes.DEPLOYMENTS_BY_FAILED_REPLICA, container_id):
            deployment = call.state.deployments[key]
            for replica in deployment.failed_replicas:
                if replica.container_id == container_id and call.reach.holds(deployment.namespace):
                    return Task(
                        id=container_id,
                        app=deployment.app,
                        slot=0,
                        revision=deployment.new_revision,
                        generation=0,
                        created_at_s=deployment.created_at_s,
                        node_id=replica.node_id,
                    )
        if (former := await removed_containers.find_removed_container(call, container_id)) is not None:
            return former
    return require_placed_task(call)


async def get_logs(call: Call) -> Response | RawResponse | StreamedResponse:
    """Get the logs of a container."""
    query = parse_log_query(call)
    task = await _find_task_with_logs(call)
    spec = call.state.specs.get((task.app, task.revision))
    lines = _choose_log_reader(call).logs(
        task,
        tail=query.tail,
        since_s=query.since_s,
        until_s=query.until_s,
        follow=query.follow,
        search=query.search,
        container="" if spec is None else resolve_container_name(spec, call.query.text("container")),
    )
    if query.follow:
        return make_log_stream(call, lines)
    return _format_logs_response(call, *await collect_newest_log_lines(lines))


async def get_app_logs(call: Call) -> Response | RawResponse | StreamedResponse:
    """Get the logs of all replicas of an app, or of the retained runs of a stack's scheduled service."""
    name = call.path["app_name"]
    app = call.state.apps.get(name)
    if app is not None:
        return await respond_with_logs(
            call, make_app_log_source(name), app.spec, apps=[(app.spec.namespace, strip_namespace(name))]
        )
    job = call.state.jobs.get(name)
    if job is not None and STACK_LABEL in job.spec.labels and call.reach.holds(job.spec.namespace):
        return await respond_with_logs(call, make_app_log_source(name), job.spec)
    namespace = split(name)[0] or call.default_namespace
    if call.query.boolean("previous") and call.reach.holds(namespace):
        apps, stopping = [(namespace, strip_namespace(name))], call.state.list_app_tasks(name)
        former, notices = await removed_containers.find_removed_app_containers(call, apps)
        if stopping and not call.state.list_app_tasks(name):
            # The app's last containers were removed while the nodes were being queried.
            former, notices = await removed_containers.find_removed_app_containers(call, apps)
        if former or call.state.list_app_tasks(name):
            return await _respond_with_merged_logs(
                call, make_app_log_source(name), parse_log_query(call), former, notices
            )
    raise NotFound(f"there is no app {name!r}")


async def respond_with_logs(
    call: Call, source: LogSource, spec: WorkloadSpec | None = None, *, apps: Iterable[tuple[str, str]] = ()
) -> Response | RawResponse | StreamedResponse:
    """Respond with the logs of all containers of `source` that the query selects. Raises InvalidRequest.

    `spec` supplies the container names that the query may choose from. Without it, the main containers are read. `apps`
    lists the (namespace, name) of each app whose removed containers the query may include.
    """
    query = parse_log_query(call)
    if spec is not None:
        query = replace(query, container=resolve_container_name(spec, call.query.text("container")))
    former, notices = (
        await removed_containers.find_removed_app_containers(call, apps) if call.query.boolean("previous") else ([], [])
    )
    return await _respond_with_merged_logs(call, source, query, former, notices)


async def _respond_with_merged_logs(
    call: Call, source: LogSource, query: LogQuery, former: Sequence[Task], notices: Sequence[LogLine]
) -> Response | RawResponse | StreamedResponse:
    visible = LogSource(lambda state: source.tasks(call.filter_state(state)), source.over)
    lines = merge_logs(
        call.deps.replica, _choose_log_reader(call), visible, query, now_s=call.now_s, former=former, notices=notices
    )
    if query.follow:
        return make_log_stream(call, lines)
    kept, left_out = await collect_newest_log_lines(lines)
    _require_some_log(kept, {task.id for task in (*source.list_tasks_with_logs(call.state), *former)})
    # The sort is stable, so each container's lines keep their order.
    kept.sort(key=lambda line: line.timestamp_s)
    return _format_logs_response(call, kept, left_out)


def _require_some_log(lines: Sequence[LogLine], container_ids: set[str]) -> None:
    """Raise GatewayError if all containers are unreachable, as the request for a single container's log does."""
    if not all(isinstance(line, MissingLogNotice) for line in lines):
        return
    failed = [line.missing for line in lines if isinstance(line, MissingLogNotice) and line.is_temporary]
    reasons = {each.container_id: each.message for each in failed if each is not None}
    if container_ids and container_ids <= reasons.keys():
        raise GatewayError(f"no container's log can be read: {'; '.join(sorted(set(reasons.values())))}")


async def get_stats(call: Call) -> Response:
    """Get the resource usage of a container."""
    task = require_placed_task(call)
    container = resolve_container_name(call.state.resolve_task_spec(task), call.query.text("container"))
    stats = await call.deps.containers.stats(task, container=container)
    return Response(
        StatsAnswer(
            cpu_usage=stats.cpu_percent,
            memory_usage=stats.memory_bytes,
            memory_limit=stats.memory_limit_bytes,
            network_rx=stats.network_rx_bytes,
            network_tx=stats.network_tx_bytes,
            block_read=stats.block_read_bytes,
            block_write=stats.block_write_bytes,
            timestamp=format_utc(stats.timestamp_s),
        )
    )


LOG_STREAMS = ("text/plain", "text/event-stream", MULTIPLEXED)
LOG_PARAMETERS = (
    CONTAINER_NAME,
    Parameter("tail", Kind.INTEGER, "number of lines to return from the end of each container's log"),
    Parameter("since", Kind.TIME, "lines since this time: RFC 3339 or unix seconds"),
    Parameter("until", Kind.TIME, "lines until this time: RFC 3339 or unix seconds"),
    Parameter("timestamps", Kind.BOOLEAN, "begin each line with its time"),
    Parameter("grep", description="only lines that contain this text; `tail` then counts these lines"),
    Parameter("ignore_case", Kind.BOOLEAN, "search for `grep` case-insensitively"),
    Parameter(
        "previous",
        Kind.BOOLEAN,
        "also the logs of an app's removed containers, which their nodes keep for a day; these lines begin with the"
        " container's id",
    ),
    Parameter(
        "follow",
        Kind.BOOLEAN,
        "stream new lines, as text or in the format that the header Accept requests: Server-Sent Events, or Docker's"
        " multiplexed stream, which separates stdout from stderr; both send heartbeats",
    ),
)

_CONTAINER = RouteTargetRow("tasks", "container_id")
ROUTES = (
    Route(
        method="GET",
        path="/containers",
        access=Access.VIEW,
        permission="containers:read",
        handler=list_containers,
        listing=ListEndpointSpec("containers", ContainerItem, {"node": "node_id", "health": "health.status"}),
        of_state=True,
    ),
    Route(
        method="GET",
        path="/containers/{container_id}",
        access=Access.VIEW,
        permission="containers:read",
        handler=get_container,
        answer=ContainerDetail,
        subject=_CONTAINER,
    ),
    Route(
        method="GET",
        path="/containers/{container_id}/logs",
        access=Access.VIEW,
        permission="logs:read",
        handler=get_logs,
        owner=_CONTAINER,
        parameters=LOG_PARAMETERS,
        answer=LogsAnswer,
        streams=LOG_STREAMS,
    ),
    Route(
        method="GET",
        path="/apps/{app_name}/logs",
        access=Access.VIEW,
        permission="logs:read",
        handler=get_app_logs,
        owner=RouteTargetRow("apps", "app_name"),
        parameters=LOG_PARAMETERS,
        answer=LogsAnswer,
        streams=LOG_STREAMS,
    ),
    Route(
        method="GET",
        path="/containers/{container_id}/stats",
        access=Access.VIEW,
        permission="containers:read",
        handler=get_stats,
        owner=_CONTAINER,
        parameters=(CONTAINER_NAME,),
        answer=StatsAnswer,
    ),
)
RESOURCE_TYPES = (CONTAINER,)
