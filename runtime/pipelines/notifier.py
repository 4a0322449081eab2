"""Notifies other servers when pipeline runs start and end, by webhook and by git commit status.

The replicated state holds a notice (a pending notification) for each server that has not been notified of a run yet.
The node that executes the run sends the notice. If that node is not ready, another node sends it.
"""

from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.commands import AnyCommand, EndPipelineNotice
from consensus.model.node import NodeStatus
from consensus.model.pipeline_run import PipelineNotice, PipelineRun
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.pipelines import notification_requests as notices
from runtime.pipelines.deploy_keys import is_private_key
from runtime.pipelines.logs import RunLogs
from runtime.pipelines.notification_requests import NotificationRequest
from runtime.pipelines.notification_sender import NoticePoster, NotTaken
from runtime.supervision.error_boundary import report_error

log = structlog.get_logger()

RETRY_DELAYS_S = (0.0, 5.0, 30.0, 120.0, 600.0)
"""The delay before each attempt, unless the server asks for a longer one."""


def choose_notifying_node(state: State, run: PipelineRun) -> str:
    """Return the id of the node that sends a run's notifications, or "" if no node is ready."""
    ready = [node.id for node in state.nodes.values() if node.status is NodeStatus.READY]
    return run.node_id if run.node_id in ready else min(ready, default="")


class Notifier:
    """Sends the notifications and commit statuses of pipeline runs.

    Args:
        secret: returns the value of a secret, by namespace and name. Raises LookupError.
        report: proposes a command, and retries until the cluster has committed it.
    """

    def __init__(
        self,
        fsm: StateMachine,
        poster: NoticePoster,
        *,
        node_id: str,
        secret: Callable[[str, str], bytes],
        logs: RunLogs,
        report: Callable[[AnyCommand], Awaitable[None]],
        pauses_s: tuple[float, ...] = RETRY_DELAYS_S,
    ) -> None:
        self._fsm = fsm
        self._poster = poster
        self._node_id = node_id
        self._secret = secret
        self._logs = logs
        self._report = report
        self._pauses_s = pauses_s

    async def run(self) -> None:
        """Send the pending notifications that are assigned to this node, until cancelled."""
        served: set[str] = set()

        async def serve(notice_id: str) -> None:
            while (due := self._find_own_pending_notice(notice_id)) is not None:
                await self._deliver(due)
            served.remove(notice_id)

        async with trio.open_nursery() as nursery:
            while True:
                for notice_id in self._fsm.state.pipeline_notices:
                    if notice_id not in served and self._find_own_pending_notice(notice_id) is not None:
                        served.add(notice_id)
                        nursery.start_soon(serve, notice_id)
                await self._fsm.watch.wait_past_index(self._fsm.watch.index)
                await self._fsm.watch.wait_until(lambda: self._fsm.state.pipeline_notices)

    def _find_own_pending_notice(self, notice_id: str) -> PipelineNotice | None:
        """Return the pending notice if this node must send it, otherwise None.

        When a run ends, its pending notice is replaced by a new one with the same id.
        """
        state = self._fsm.state
        due = state.pipeline_notices.get(notice_id)
        return due if due is not None and choose_notifying_node(state, due.run) == self._node_id else None

    async def _deliver(self, due: PipelineNotice) -> None:
        """Send a notice, retrying until it is accepted, rejected or no longer pending. Failures are logged."""
        reason = await self._send_with_retries(due)
        if reason is None:
            return
        if reason:
            log.warning("pipeline_notice_not_taken", run=due.run.id, reason=reason)
            await self._append_to_run_log(due, reason)
        await self._report(EndPipelineNotice(due.id, due.run.status))

    async def _append_to_run_log(self, due: PipelineNotice, reason: str) -> None:
        if due.run.node_id == self._node_id:
            await self._logs.add(due.run.id, "notice", [reason])

    async def _send_with_retries(self, due: PipelineNotice) -> str | None:
        """Send a notice with retries, and return the reason why delivery failed.

        Returns "" on success, and None if the notice is no longer pending for this node.
        """
        reason, asked_s = "", 0.0
        for pause_s in self._pauses_s:
            with trio.move_on_after(max(pause_s, asked_s)):
                while self._find_own_pending_notice(due.id) is due:
                    await self._fsm.watch.wait_past_index(self._fsm.watch.index)
                return None
            try:
                request = self._build_request(due)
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
                    await self._append_to_run_log(due, f"{reason}; more attempts follow")
            except Exception as error:
                report_error(f"pipeline {due.run.pipeline}", error)
                return f"{due.target}: internal error: {type(error).__name__}"
        return reason

    def _build_request(self, due: PipelineNotice) -> NotificationRequest | None:
        """Build the HTTP request for a notice, or return None if there is nothing to send.

        That is the case if the setting was removed from the pipeline, for example. Raises LookupError if a secret is
        missing.
        """
        run, pipeline = due.run, self._fsm.state.pipelines.get(due.run.pipeline)
        if pipeline is None:
            return None
        spec = pipeline.spec

        def secret(name: str | None) -> str:
            value = b"" if name is None else self._secret(pipeline.secret_namespace, name)
            return value.decode("utf-8-sig", "replace").strip()

        if due.target == "webhook_url":
            return (
                notices.build_webhook_request(pipeline, run, secret(spec.webhook_secret)) if spec.webhook_url else None
            )
        if (target := spec.status_config) is None or run.commit is None:
            return None
        if target.type == "gitlab" and pipeline.preview_of is not None and not run.status.ended:
            # GitLab may not have created the merge request's pipeline yet, and would create another for this status.
            return None
        # The repository credentials may have the form user:token.
        token = secret(target.secret) if target.secret else secret(spec.repository_secret).rpartition(":")[2]
        if is_private_key(token):
            raise LookupError("status_config.secret: expected an access token, got an SSH key")
        return notices.build_commit_status_request(pipeline, run, run.commit.hash, target, token)
