"""Tells other servers when runs begin and end: `webhook_url`, and the git server about its commit.

The replicated state has a notice for each server that has yet to hear of a run. The node of the run sends it, or
another one if that is lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.commands import AnyCommand, EndPipelineNotice
from consensus.model.node import NodeStatus
from consensus.model.pipeline_run import PipelineNotice, PipelineRun
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.pipelines import notice as notices
from runtime.pipelines.deploy_keys import is_private_key
from runtime.pipelines.logs import RunLogs
from runtime.pipelines.notice import Notice
from runtime.pipelines.poster import NotTaken, Poster
from runtime.supervision.containment import contain

log = structlog.get_logger()

PAUSES_S = (0.0, 5.0, 30.0, 120.0, 600.0)
"""Before each attempt, unless the server asks for a longer pause."""


def teller(state: State, run: PipelineRun) -> str:
    """The node that sends the notices of a run; "" if none is ready."""
    ready = [node.id for node in state.nodes.values() if node.status is NodeStatus.READY]
    return run.node_id if run.node_id in ready else min(ready, default="")


class Notifier:
    """Sends the notifications and commit statuses of pipeline runs.

    Args:
        secret: returns the value of a secret, by namespace and name. Raises LookupError.
        report: proposes a command until the cluster has taken it.
    """

    def __init__(
        self,
        fsm: StateMachine,
        poster: Poster,
        *,
        node_id: str,
        secret: Callable[[str, str], bytes],
        logs: RunLogs,
        report: Callable[[AnyCommand], Awaitable[None]],
        pauses_s: tuple[float, ...] = PAUSES_S,
    ) -> None:
        self._fsm = fsm
        self._poster = poster
        self._node_id = node_id
        self._secret = secret
        self._logs = logs
        self._report = report
        self._pauses_s = pauses_s

    async def run(self) -> None:
        """Until cancelled."""
        served: set[str] = set()

        async def serve(notice_id: str) -> None:
            while (due := self._due(notice_id)) is not None:
                await self._tell(due)
            served.remove(notice_id)

        async with trio.open_nursery() as nursery:
            while True:
                for notice_id in self._fsm.state.pipeline_notices:
                    if notice_id not in served and self._due(notice_id) is not None:
                        served.add(notice_id)
                        nursery.start_soon(serve, notice_id)
                await self._fsm.watch.wait_past(self._fsm.watch.index)
                await self._fsm.watch.wait_until(lambda: self._fsm.state.pipeline_notices)

    def _due(self, notice_id: str) -> PipelineNotice | None:
        """The notice, if this node is to send it. When a run ends, its notice is replaced."""
        state = self._fsm.state
        due = state.pipeline_notices.get(notice_id)
        return due if due is not None and teller(state, due.run) == self._node_id else None

    async def _tell(self, due: PipelineNotice) -> None:
        """Send a notice until it is taken, refused, or no longer due. A failure is in the logs."""
        reason = await self._send(due)
        if reason is None:
            return
        if reason:
            log.warning("pipeline_notice_not_taken", run=due.run.id, reason=reason)
            await self._show(due, reason)
        await self._report(EndPipelineNotice(due.id, due.run.status))

    async def _show(self, due: PipelineNotice, reason: str) -> None:
        if due.run.node_id == self._node_id:
            await self._logs.add(due.run.id, "notice", [reason])

    async def _send(self, due: PipelineNotice) -> str | None:
        """Returns why the server did not take the notice; "" if it did, and None if the notice is no longer due."""
        reason, asked_s = "", 0.0
        for pause_s in self._pauses_s:
            with trio.move_on_after(max(pause_s, asked_s)):
                while self._due(due.id) is due:
                    await self._fsm.watch.wait_past(self._fsm.watch.index)
                return None
            try:
                request = self._request(due)
                if request is not None:
                    await self._poster.post(request)
                return ""
            except LookupError as error:
                reason = str(error)
            except NotTaken as error:
                reason, asked_s = f"{due.target}: {error}", error.retry_after_s
                if not error.temporary:
                    break
                if pause_s == 0:
                    await self._show(due, f"{reason}; more attempts follow")
            except Exception as error:
                contain(f"pipeline {due.run.pipeline}", error)
                return f"{due.target}: internal error: {type(error).__name__}"
        return reason

    def _request(self, due: PipelineNotice) -> Notice | None:
        """None if the pipeline has the setting no more. Raises LookupError if a secret is missing."""
        run, pipeline = due.run, self._fsm.state.pipelines.get(due.run.pipeline)
        if pipeline is None:
            return None
        spec = pipeline.spec

        def secret(name: str | None) -> str:
            value = b"" if name is None else self._secret(pipeline.secret_namespace, name)
            return value.decode("utf-8-sig", "replace").strip()

        if due.target == "webhook_url":
            return notices.webhook(pipeline, run, secret(spec.webhook_secret)) if spec.webhook_url else None
        if (target := spec.status_config) is None or run.commit is None:
            return None
        if target.type == "gitlab" and pipeline.preview_of is not None and not run.status.ended:
            # GitLab may not have made the request's pipeline yet, and would make another one for this status.
            return None
        # The login for the repository may have a user before the token.
        token = secret(target.secret) if target.secret else secret(spec.repository_secret).rpartition(":")[2]
        if is_private_key(token):
            raise LookupError("status_config.secret: expected an access token, got an SSH key")
        return notices.commit_status(pipeline, run, run.commit.hash, target, token)
