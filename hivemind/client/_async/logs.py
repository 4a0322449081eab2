"""Client methods that fetch container logs, or follow them line by line."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager

from hivemind.client._async.operations import AsyncOperations
from hivemind.client.address import path_part


class AsyncLogMethods(AsyncOperations):
    """The client methods for the logs of a container, an app, a stack, or a job's run.

    When a log covers several containers, each line names its container. `tail` limits the output to the last N lines;
    the default is all. `since` and `until` are RFC 3339 times or Unix seconds. `container` selects an init container or
    a sidecar instead of the main container.
    """

    async def logs(
        self,
        container_id: str,
        *,
        tail: int | None = None,
        since: str | None = None,
        until: str | None = None,
        container: str | None = None,
        grep: str | None = None,
    ) -> str:
        """Get the logs of a container. If `grep` is set, return only the lines that contain it."""
        path = f"/containers/{path_part(container_id)}/logs"
        return str((await self.get(path, tail=tail, since=since, until=until, container=container, grep=grep))["logs"])

    def follow_logs(
        self, container_id: str, *, tail: int | None = None, since: str | None = None, container: str | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[str]]:
        """Stream the log lines of a container."""
        return self.lines(
            f"/containers/{path_part(container_id)}/logs", follow=True, tail=tail, since=since, container=container
        )

    async def app_logs(
        self,
        name: str,
        *,
        tail: int | None = None,
        since: str | None = None,
        until: str | None = None,
        container: str | None = None,
        grep: str | None = None,
        previous: bool | None = None,
    ) -> str:
        """Get the logs of all replicas of an app.

        If `grep` is set, return only the lines that contain it. `previous` includes removed replicas.
        """
        path = f"/apps/{path_part(name)}/logs"
        answer = await self.get(
            path, tail=tail, since=since, until=until, container=container, grep=grep, previous=previous
        )
        return str(answer["logs"])

    def follow_app_logs(
        self, name: str, *, tail: int | None = None, since: str | None = None, container: str | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[str]]:
        """Stream the log lines of all replicas of an app, including replicas that start later."""
        return self.lines(f"/apps/{path_part(name)}/logs", follow=True, tail=tail, since=since, container=container)

    async def stack_logs(
        self, name: str, *, tail: int | None = None, since: str | None = None, until: str | None = None
    ) -> str:
        """Get the logs of all apps of a stack."""
        return str((await self.get(f"/stacks/{path_part(name)}/logs", tail=tail, since=since, until=until))["logs"])

    def follow_stack_logs(
        self, name: str, *, tail: int | None = None, since: str | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[str]]:
        """Stream the log lines of all apps of a stack, including containers that start later."""
        return self.lines(f"/stacks/{path_part(name)}/logs", follow=True, tail=tail, since=since)

    async def run_logs(self, job: str, run_id: str, *, tail: int | None = None, container: str | None = None) -> str:
        """Get the logs of all containers of a job's run."""
        return str((await self.get(_make_run_logs_path(job, run_id), tail=tail, container=container))["logs"])

    def follow_run_logs(
        self, job: str, run_id: str, *, tail: int | None = None, container: str | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[str]]:
        """Stream the log lines of all containers of a job's run, including later ones, until the run finishes."""
        return self.lines(_make_run_logs_path(job, run_id), follow=True, tail=tail, container=container)


def _make_run_logs_path(job: str, run_id: str) -> str:
    return f"/jobs/{path_part(job)}/runs/{path_part(run_id)}/logs"
