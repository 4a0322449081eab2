"""What the agent asks about the fences around replicas whose volumes fail over by themselves."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, nullcontext

from consensus.model.app_spec import AppSpec


class Fences:
    """The answers of a node without fences. `runtime.volumes.fence` has the real ones.

    `task_id` may be that of any container of a replica, and `spec` is the replica's.
    """

    def needs_holder(self, spec: AppSpec) -> bool:
        """Whether the replica's network must exist before its containers start."""
        return False

    def starting(self, task_id: str, engine_id: str, spec: AppSpec) -> AbstractAsyncContextManager[object]:
        """Return the context in which a container is started. Entering it raises NetworkNotReady and EngineError."""
        return nullcontext()

    async def before_stop(self, task_id: str) -> None:
        """Return when the container may be stopped or removed."""

    def was_closed(self, task_id: str, since_s: float) -> bool:
        """Whether the replica's fence may have dropped packets since a time of trio's clock."""
        return False
