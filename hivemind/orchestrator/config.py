"""The orchestrator's intervals and timeouts.

The scheduler's settings are replicated instead: see `consensus.model.scheduler_settings`.
"""

from msgspec import Struct


class OrchestratorConfig(Struct, frozen=True, kw_only=True):
    """The timings and limits of the orchestrator.

    Attributes:
        lost_after_s: how long a node that gossip considers suspect or dead may also be silent on the peer channel
            before it is marked lost.
        restart_grace_s: how long tasks stay on a node that announced a restart, or that cannot start containers.
        unheard_grace_s: how long a new leader waits before suspecting a node that its gossip does not know. After a
            restart of the whole cluster, gossip needs a few probe periods to find all nodes.
        voter_grace_s: how long a lost voter keeps its vote. Long enough for a reboot of a virtual machine.
        settle_s: after a mass loss of nodes, rescheduling resumes once no node has changed its status for this long.
            About two suspicion timeouts, so that all nodes that went down together are known.
        batch_window_s: the minimum time between two planning rounds. It is long enough to batch the reports of
            containers that start together, and too short for users to notice.
        cpu_read_s: the poll interval for the CPU counters of autoscaled apps. A reading costs a node about 1 ms per
            replica, and a change in load is detected after two readings.
        deploy_watch_s: how long new replicas must keep running before their deployment is complete; 0 disables this.
        retry_pause_s: the delay after a proposal that failed or was refused.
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
        """The ping timeout. Two pings fit in `lost_after_s`, so that one lost packet does not mark a node lost."""
        return self.lost_after_s / 2

    @property
    def ping_interval_s(self) -> float:
        """The pause between two pings."""
        return self.lost_after_s / 4

    def validate(self) -> None:
        """Raise `ValueError`, naming the setting, if any setting is invalid."""
        for name in self.__struct_fields__:
            value = getattr(self, name)
            if isinstance(value, float) and value <= 0 and (name, value) != ("deploy_watch_s", 0):
                raise ValueError(f"{name} must be positive, got {value:g}")
