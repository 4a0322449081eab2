"""API routes for a stack's history: one list of its deploys, failed builds, rollbacks and restores.

Each entry has a log.
"""

from msgspec import Struct

from api.dispatch.call import Call
from api.http.errors import NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Response
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from api.routes.stacks import require_visible_stack_apps
from api.views.stack_history import (
    StackHistoryEntry,
    describe_history_entry,
    list_closing_log_lines,
    list_opening_log_lines,
)
from consensus.authorization.access import Access, RequiredPermission
from consensus.queries.stacks.stack_history import HistoryEntry, list_history_entries
from runtime.container_access import NodeUnreachable
from runtime.pipelines.logs import MAX_LOG_BYTES, READ_LOG, LogChunk, LogRequest

_OFFSET_AFTER_OPENING, _OFFSET_AFTER_CLOSING = 4 * MAX_LOG_BYTES, 4 * MAX_LOG_BYTES + 1
"""Sentinel log offsets. One is returned after the lines that the API generates at the start of a log, and the other
after those that it generates at the end.

Lower offsets are positions in the pipeline run's log.
"""


class StackHistoryLog(Struct, frozen=True):
    """A chunk of the log of a stack history entry. Each line has the form ``step: text``.

    Attributes:
        next_offset: the `offset` to pass to get the next chunk.
        ended: whether the entry has ended. If so, a response without lines marks the end of the log.
        message: why the entry failed, or what it is waiting for.
        attempt: how many times the entry's build has been assigned to a node. Each attempt starts a new log.
    """

    lines: list[str]
    next_offset: int
    ended: bool
    message: str
    attempt: int


async def list_stack_history(call: Call) -> Response:
    """List the retained deploys, failed builds, rollbacks and restores of a stack, newest first."""
    require_visible_stack_apps(call)
    entries = list_history_entries(call.state, call.path["stack_name"])[::-1]
    return await call.paginate(entries, lambda entry: _describe_entry(call, entry))


async def get_stack_history_entry(call: Call) -> Response:
    """Get an entry of a stack's history."""
    return Response(_describe_entry(call, _require_history_entry(call)))


async def get_stack_history_log(call: Call) -> Response:
    """Get a chunk of a history entry's log, which covers the git clone, the build and the result."""
    entry = _require_history_entry(call)
    call.identity.authorise_in_namespace(RequiredPermission(Access.VIEW, "logs:read"), call.path["stack_name"])
    item, run = _describe_entry(call, entry), entry.run
    offset, has_ended = call.query.integer("offset", least=0) or 0, item.is_final and (run is None or run.status.ended)
    part = (
        LogChunk([], offset)
        if offset >= _OFFSET_AFTER_OPENING
        else await _read_pipeline_run_log(call, entry, item, offset)
    )
    if has_ended and not part.lines and offset < _OFFSET_AFTER_CLOSING:
        part = LogChunk(
            list(list_closing_log_lines(entry, item, has_run_log=offset < _OFFSET_AFTER_OPENING)), _OFFSET_AFTER_CLOSING
        )
    return Response(StackHistoryLog(part.lines, part.next_offset, has_ended, item.message, run.attempt if run else 0))


async def _read_pipeline_run_log(call: Call, entry: HistoryEntry, item: StackHistoryEntry, offset: int) -> LogChunk:
    """Return the next lines of the pipeline run's log.

    If the entry has no such log, or the log was lost with its node, return opening lines generated from the cluster
    state instead.
    """
    run, remarks = entry.run, []
    if run is not None and run.node_id:
        try:
            part = await call.deps.nodes.call(run.node_id, READ_LOG, LogRequest(run.id, offset))
        except NodeUnreachable as error:
            part, remarks = LogChunk([], offset), [f"warning: the output of the build is unavailable: {error}"]
        if part.lines or (offset and not remarks):
            return part
    if run is not None and not run.status.ended:
        return LogChunk([], offset)
    return LogChunk([*remarks, *list_opening_log_lines(entry, item)], _OFFSET_AFTER_OPENING)


def _describe_entry(call: Call, entry: HistoryEntry) -> StackHistoryEntry:
    shows_logs = call.identity.may_read_logs(call.path["stack_name"])
    return describe_history_entry(call.state, entry, call.now_s, call.deps.deploy_watch_s, shows_logs=shows_logs)


def _require_history_entry(call: Call) -> HistoryEntry:
    require_visible_stack_apps(call)
    stack, wanted = call.path["stack_name"], call.path["entry"]
    for entry in list_history_entries(call.state, stack):
        if wanted == entry.number or (entry.run is not None and wanted == entry.run.id):
            return entry
    raise NotFound(f"stack {stack!r} has no entry {wanted[:40]!r}; `hivemind stack history {stack} --all` lists them")


_PATH = "/stacks/{stack_name}/history"
ROUTES = (
    Route(
        method="GET",
        path=_PATH,
        access=Access.SELF,
        handler=list_stack_history,
        listing=ListEndpointSpec("entries", StackHistoryEntry),
    ),
    Route(
        method="GET",
        path=_PATH + "/{entry}",
        access=Access.SELF,
        handler=get_stack_history_entry,
        answer=StackHistoryEntry,
    ),
    Route(
        method="GET",
        path=_PATH + "/{entry}/log",
        access=Access.SELF,
        handler=get_stack_history_log,
        parameters=(Parameter("offset", Kind.INTEGER, "where to continue, from the last response"),),
        answer=StackHistoryLog,
    ),
)
