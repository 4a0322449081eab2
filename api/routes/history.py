"""API route for the CPU, memory and network usage of the last hours, which is fetched from the nodes."""

import math
from collections.abc import Iterable, Iterator
from typing import get_args

from msgspec import Struct, structs

from api.containers.fan_out import NodeProblem, call_service_on_nodes
from api.containers.usage_sums import UsageSum, sum_usage
from api.dispatch.call import Call
from api.http.errors import InvalidRequest, NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Response
from api.resources.route import Route
from consensus.authorization.access import Access, RequiredPermission
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.model.job import Job
from consensus.model.namespace import split
from consensus.model.sizes_and_durations import duration_s
from runtime.usage_history.sampler import READ_USAGE
from runtime.usage_history.usage import Grouping, Usage, UsageQuery, UsageSeries

MIN_STEP_S = 15
RETENTION_S = 6 * 3600
DEFAULT_RANGE_S = 3600
DEFAULT_STEPS = 120
_GROUPINGS: tuple[Grouping, ...] = get_args(Grouping)
_READ_NODES_PERMISSION = RequiredPermission(Access.VIEW, "nodes:read")


class History(Struct, frozen=True, kw_only=True):
    """Resource usage as mean values over successive intervals.

    Attributes:
        start: when the first interval begins.
        step_s: the length of an interval in seconds.
        series: one series for each node, app or container.
        problems: the nodes that did not respond. Their metrics are missing.
    """

    start: str
    step_s: int
    series: list[UsageSum]
    problems: list[NodeProblem]


async def get_history(call: Call) -> Response:
    """Get the CPU, memory and network usage of the last hours."""
    query, node_id = _parse_usage_query(call), call.query.text("node")
    if query.by == "node":
        call.identity.authorise(_READ_NODES_PERMISSION)
    answers, problems = await call_service_on_nodes(call.state, call.deps.nodes, node_id, READ_USAGE, query)
    start_s = int(query.since_s // query.step_s) * query.step_s
    if query.by != "node":
        answers = {each: list(_select_readable(call, rows, start_s, query.step_s)) for each, rows in answers.items()}
    if query.app and not any(answers.values()) and not problems and _find_app_or_job(call, query.app) is None:
        raise NotFound(f"there is no app or job {query.app!r}, and there was none in the last hours")
    return Response(
        History(start=format_utc(start_s), step_s=query.step_s, series=sum_usage(answers), problems=problems)
    )


def _select_readable(call: Call, rows: Iterable[UsageSeries], start_s: int, step_s: int) -> Iterator[UsageSeries]:
    """Yield the series of the user's namespaces, without the intervals that began under a previous tenant."""
    owned, stack = call.ownership_filter, call.query.text("stack")
    # Nodes before 0.9.0 return the series of all stacks.
    for row in (each for each in rows if call.reach.holds(each.namespace or None) and stack in (None, each.namespace)):
        hidden = math.ceil((owned.find_history_start(call.state, row.namespace).at_s - start_s) / step_s)
        if hidden <= 0:
            yield row
            continue
        metrics = {
            name: [None if number < hidden else value for number, value in enumerate(values)]
            for name, values in structs.asdict(row.usage).items()
        }
        if any(value is not None for values in metrics.values() for value in values):
            yield structs.replace(row, usage=Usage(**metrics))


def _parse_usage_query(call: Call) -> UsageQuery:
    """Parse the request's parameters into a usage query. Raises InvalidRequest."""
    given, app, stack = call.query, call.query.text("app"), call.query.text("stack")
    by = given.text("by") or ("app" if stack else _choose_default_usage_grouping(call, app))
    if by not in _GROUPINGS:
        raise InvalidRequest(f"parameter 'by': expected one of {', '.join(_GROUPINGS)}, got {by[:40]!r}")
    if app is not None and by == "node":
        raise InvalidRequest("parameter 'app': expected together with by=app or by=container")
    if stack is not None and (app is not None or by == "node"):
        raise InvalidRequest("parameter 'stack': expected without 'app', and together with by=app or by=container")
    until_s = min(call.now_s, given.time_s("until") or call.now_s)
    since_s = given.time_s("since")
    since_s = max(until_s - DEFAULT_RANGE_S if since_s is None else since_s, call.now_s - RETENTION_S)
    if since_s > until_s:
        raise InvalidRequest("parameter 'until': expected a time after 'since', within the last 6 hours")
    step_s = _parse_step_s(call, until_s - since_s)
    namespace = stack or ""
    if app is not None:
        row = _find_app_or_job(call, app)
        prefix, app = split(app)
        namespace = prefix or call.default_namespace if row is None else row.spec.namespace
    return UsageQuery(by=by, since_s=since_s, until_s=until_s, step_s=step_s, namespace=namespace, app=app or "")


def _choose_default_usage_grouping(call: Call, app: str | None) -> Grouping:
    if app is not None:
        return "container"
    return "app" if call.identity.get_allowed_namespaces(_READ_NODES_PERMISSION).nowhere else "node"


def _find_app_or_job(call: Call, name: str) -> App | Job | None:
    """Return the app or job that `name` refers to, or None if it does not currently exist. Raises InvalidRequest."""
    return call.state.apps.get(call.resolve_name_to_row_key("apps", name)) or call.state.jobs.get(
        call.resolve_name_to_row_key("jobs", name)
    )


def _parse_step_s(call: Call, range_s: float) -> int:
    """Return the interval length in seconds, rounded up to a multiple of MIN_STEP_S. Raises InvalidRequest."""
    text = call.query.text("step")
    if text is None:
        step_s = range_s / DEFAULT_STEPS
    else:
        try:
            step_s = duration_s(text)
        except ValueError as error:
            raise InvalidRequest(f"parameter 'step': {error}") from None
    return max(1, -int(-step_s // MIN_STEP_S)) * MIN_STEP_S


ROUTES = (
    Route(
        method="GET",
        path="/history",
        access=Access.VIEW,
        permission="containers:read",
        handler=get_history,
        sifted=True,
        answer=History,
        parameters=(
            Parameter(
                "by",
                description="a row for each `node`, `app` or `container` (default: nodes, or apps for users who may"
                " not see nodes; with `app` containers)",
            ),
            Parameter("app", description="only this app or job"),
            Parameter("stack", description="only the apps and jobs in the namespace of this stack"),
            Parameter("node", description="only what runs on this node, and the requests that it has answered"),
            Parameter("since", Kind.TIME, "from this time on: RFC 3339 or unix seconds; by default an hour ago"),
            Parameter("until", Kind.TIME, "until this time: RFC 3339 or unix seconds"),
            Parameter(
                "step", Kind.DURATION, "the length of an interval, a multiple of 15s; by default a 120th of the time"
            ),
        ),
    ),
)
