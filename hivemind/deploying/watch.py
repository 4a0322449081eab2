"""Watches a stack deploy. Watching changes nothing, so any client can stop and resume it."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from hivemind.client.answers import RETRYABLE, Response, typed
from hivemind.client.continuity import read_index
from hivemind.client.errors import ApiError, ServerUnreachable, UntrustedServer
from hivemind.deploying.events import Notice, Report
from hivemind.deploying.stack_deploy import StackDeploy, make_deploys_path

if TYPE_CHECKING:
    from hivemind.client import Client

_POLL_S = 20.0
"""How long a node may hold a request. It is shorter than the client's timeout for a response."""
_PAUSE_S = 0.1
"""Limits the requests for a large stack, whose progress changes all the time."""
_RETRY_S = 1.0
_FIRST_RESPONSE_S = 10.0
"""Even a timeout of 0 shows the present state."""


async def watch_deploy(
    client: Client,
    stack: str,
    number: int,
    *,
    on_change: Callable[[StackDeploy], None],
    report: Report,
    timeout_s: float = math.inf,
) -> StackDeploy:
    """Return the deploy when it has ended, when one of its rollouts is paused, or after `timeout_s` without progress.

    Progress is a new stage, or a service or replica that becomes ready for the first time in a stage. Outages of any
    length are waited out.

    Raises:
        ClientError: the cluster refuses the request, or is unavailable when the time is up.
    """
    path, milestones = make_deploys_path(stack, number), set[tuple[object, ...]]()
    last: Response | None = None
    deploy: StackDeploy | None = None
    outage: ApiError | ServerUnreachable | None = None
    progress_at_s = trio.current_time()
    with trio.move_on_after(max(timeout_s, _FIRST_RESPONSE_S)) as waiting:
        while True:
            try:
                response = await _poll(client, path, last)
            except (ApiError, ServerUnreachable) as error:
                if not _is_temporary(client, error):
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
                if deploy.is_final or deploy.paused:
                    return deploy
                if not (reached := _list_milestones(deploy)) <= milestones:
                    milestones |= reached
                    progress_at_s = trio.current_time()
                waiting.deadline = progress_at_s + timeout_s
            await trio.sleep(_PAUSE_S)
    if outage is not None:
        raise outage
    if deploy is None:
        raise ServerUnreachable(f"{client.server}: no response")
    return deploy


async def _poll(client: Client, path: str, last: Response | None) -> Response | None:
    """Return the deploy as soon as it differs from `last`; None if it has not changed for a while."""
    if last is None or last.etag is None:
        return await client.request("GET", path)
    query = {"wait": str(last.index or 0), "timeout": f"{_POLL_S:g}s"}
    try:
        return await client.request("GET", path, params=query, headers={"If-None-Match": last.etag})
    except ApiError as error:
        if error.status != 304:
            raise
        return None


def _is_temporary(client: Client, error: ApiError | ServerUnreachable) -> bool:
    if isinstance(error, ServerUnreachable):
        return not isinstance(error, UntrustedServer)
    # After a failover, the next node may not have the deploy yet.
    index, known = read_index(error.headers), 0 if client.continuity is None else client.continuity.index
    is_behind = error.stale or (index is not None and index < known)
    # A node that is going down may answer with any server error.
    return error.status in RETRYABLE or error.status >= 500 or is_behind


def _list_milestones(deploy: StackDeploy) -> set[tuple[object, ...]]:
    """A replica that crashes and returns repeats its milestones, so it does not extend the wait."""
    services = {(deploy.status, each.kind, each.name, each.state, each.ready) for each in deploy.services}
    return {(deploy.status, deploy.adoption), *services}
