"""Periods and timeouts of the leader. Settings of the scheduler are replicated: `consensus.model.scheduling`."""

from __future__ import annotations

from msgspec import Struct


class OrchestratorConfig(Struct, frozen=True, kw_only=True):
    """The timings and limits of the orchestrator.

    Attributes:
        lost_after_s: a node that gossip calls suspect or dead is lost when it has not answered on the peer channel
            for this time either.
        restart_grace_s: how long tasks stay on a node that announced a restart, or that cannot start containers.
        unheard_grace_s: when a new leader's gossip does not know a node, the node is doubted after this time. After a
            restart of the whole cluster, gossip needs a few probe periods to find all nodes.
        voter_grace_s: how long a lost voter keeps its vote. Long enough for a reboot of a virtual machine.
        settle_s: after a mass loss, rescheduling resumes when no node has changed its status for this time. About two
            suspicion timeouts, so that all nodes that went down together are known.
        batch_window_s: the minimum time between two rounds. Reports of containers that start together arrive within
            it, and users do not notice it.
        cpu_read_s: the period of reading the CPU counters of apps that are scaled by CPU use. A reading takes their
            nodes about 1 ms a replica, and a change shows after two readings.
        deploy_watch_s: how long new replicas must keep running before their deployment is complete; 0 for no watch.
        retry_pause_s: the pause after a proposal that failed or was refused.
    """

    lost_after_s: float = 2.0
    restart_grace_s: float = 60.0
    unheard_grace_s: float = 10.0
    voter_grace_s: float = 30.0
    settle_s: float = 10.0
    batch_window_s: float = 0.005
    cpu_read_s: float = 2.0
    deploy_watch_s: float = 0.0
    retry_pause_s: float = 0.2
    propose_timeout_s: float = 10.0

    @property
    def ping_timeout_s(self) -> float:
        """The timeout of a ping. `lost_after_s` has time for two, so that one lost packet does not make a node lost."""
        return self.lost_after_s / 2

    @property
    def ping_interval_s(self) -> float:
        """The pause between two pings."""
        return self.lost_after_s / 4

    def validate(self) -> None:
        """Raises ValueError with the name of the wrong setting."""
        for name in self.__struct_fields__:
            value = getattr(self, name)
            if isinstance(value, float) and value <= 0 and (name, value) != ("deploy_watch_s", 0):
                raise ValueError(f"{name} must be positive, got {value:g}")
