"""The agent's interface to fencing, for replicas whose volumes fail over automatically.

A fence blocks a replica's network traffic when this node's lease on its volumes expires.
"""

from contextlib import AbstractAsyncContextManager
from typing import Protocol

from consensus.model.app_spec import AppSpec


class Fences(Protocol):
    """The fences of this node's replicas, implemented by `runtime.volumes.fence.lease_renewer.FenceController`.

    `task_id` may identify any container of a replica, and `spec` is the replica's spec.
    """

    def needs_pause_container(self, spec: AppSpec) -> bool:
        """Return whether the replica's network namespace must exist before its containers start."""

    def guard_container_start(self, task_id: str, engine_id: str, spec: AppSpec) -> AbstractAsyncContextManager[object]:
        """Return a context manager to hold while starting a container.

        Entering it may raise `NetworkNotReady` or `EngineError`.
        """

    async def wait_until_stop_allowed(self, task_id: str) -> None:
        """Wait until the container may be stopped or removed."""

    def may_have_dropped_packets(self, task_id: str, since_s: float) -> bool:
        """Return whether the replica's fence may have dropped packets since `since_s`, on trio's clock."""
