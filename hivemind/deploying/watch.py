"""Watch the progress of a stack deploy. Watching is read-only, so any client can stop and resume it."""

import math
from collections.abc import Callable

import trio

from hivemind.client.answers import RETRYABLE, Response, typed
from hivemind.client.continuity import read_index
from hivemind.client.errors import ApiError, ServerUnreachable, UntrustedServer
from hivemind.deploying.deploy_status import StackDeploy, make_deploys_api_path
from hivemind.deploying.events import Notice, Report
lazy from hivemind.client import Client

_LONG_POLL_TIMEOUT_S = 20.0
"""The long-poll timeout. It is shorter than the client's response timeout."""
_PAUSE_S = 0.1
"""The pause between polls. It limits the request rate for a large stack, whose progress changes constantly."""
_RETRY_S = 1.0
_FIRST_RESPONSE_S = 10.0
"""The minimum wait for the first response, so that even a timeout of 0 shows the current state."""


async def watch_deploy(
    client: Client,
    stack: str,
    number: int,
    *,
    on_change: Callable[[StackDeploy], None],
    report: Report,
    timeout_s: float = math.inf,
) -> StackDeploy:
    """Wait until the deploy ends, a rollout is paused, or `timeout_s` passes without progress.

    Returns the deploy's latest state. Progress means a new stage, or a service or replica becoming ready for the first
    time in a stage. Requests are retried during outages for as long as the timeout allows.

    Raises:
        ClientError: the cluster rejects the request, or is unavailable when the timeout expires.
    """
    path, milestones = make_deploys_api_path(stack, number), set[tuple[object, ...]]()
    last: Response | None = None
    deploy: StackDeploy | None = None
    outage: ApiError | ServerUnreachable | None = None
    progress_at_s = trio.current_time()
    with trio.move_on_after(max(timeout_s, _FIRST_RESPONSE_S)) as waiting:
        while True:
            try:
                response = await _long_poll_deploy(client, path, last)
            except (ApiError, ServerUnreachable) as error:
                if not _is_temporary_error(client, error):
                    raise
                if outage is None:
                    report(Notice(f"waiting: {error}"))
                outage = error
                await trio.sleep(max(_RETRY_S, error.after_s if isinstance(error, ApiError) else 0.0))
                continue
            outage = None
            if response is not None:
                last, deploy = response, typed(response.data, StackDeploy)
                on_change(deploy)
                if deploy.is_final or deploy.paused_services:
                    return deploy
                if not (reached := _list_progress_markers(deploy)) <= milestones:
                    milestones |= reached
                    progress_at_s = trio.current_time()
                waiting.deadline = progress_at_s + timeout_s
            await trio.sleep(_PAUSE_S)
    if outage is not None:
        raise outage
    if deploy is None:
        raise ServerUnreachable(f"{client.server}: no response")
    return deploy


async def _long_poll_deploy(client: Client, path: str, last: Response | None) -> Response | None:
    """Long-poll for a response that differs from `last`.

    Return None if nothing changes within `_LONG_POLL_TIMEOUT_S`.
    """
    if last is None or last.etag is None:
        return await client.request("GET", path)
    query = {"wait": str(last.index or 0), "timeout": f"{_LONG_POLL_TIMEOUT_S:g}s"}
    try:
        return await client.request("GET", path, params=query, headers={"If-None-Match": last.etag})
    except ApiError as error:
        if error.status != 304:
            raise
        return None


def _is_temporary_error(client: Client, error: ApiError | ServerUnreachable) -> bool:
    if isinstance(error, ServerUnreachable):
        return not isinstance(error, UntrustedServer)
    # After a failover, the next node may not have the deploy yet.
    index, known = read_index(error.headers), 0 if client.continuity is None else client.continuity.index
    is_behind = error.stale or (index is not None and index < known)
    # A node that is shutting down may return any server error.
    return error.status in RETRYABLE or error.status >= 500 or is_behind


def _list_progress_markers(deploy: StackDeploy) -> set[tuple[object, ...]]:
    """Return the progress markers that the deploy currently shows. Only a new marker extends the timeout.

    A replica that crashes and recovers repeats earlier markers, so it does not count as progress.
    """
    services = {(deploy.status, each.kind, each.name, each.state, each.ready) for each in deploy.services}
    return {(deploy.status, deploy.adoption), *services}
