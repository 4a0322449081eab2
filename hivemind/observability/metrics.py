"""The daemon's metrics in the Prometheus text format, collected on every scrape."""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from itertools import accumulate

from prometheus_client import CollectorRegistry, PlatformCollector, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric

from consensus.model.alert import Severity
from consensus.model.node import NodeStatus
from consensus.model.observability_settings import COLLECTORS, Collector
from consensus.raft import LATENCY_BUCKETS_S, HistogramSnapshot, RaftMetrics, RaftNode
from consensus.replica.state_machine import StateMachine
from hivemind.observability.loop_lag import BUCKETS_S, LoopLagMonitor
from runtime.images.garbage_collector import RemovedImageTotals
from runtime.node.resource_sample import NodeResourceSample
from runtime.supervision.error_boundary import catch_and_report

Source = Callable[[], Iterable[Metric]]


def make_gauge(name: str, about: str, value: float) -> Metric:
    metric = GaugeMetricFamily(f"hivemind_{name}", about)
    metric.add_metric([], value)
    return metric


def make_counter(name: str, about: str, value: float) -> Metric:
    metric = CounterMetricFamily(f"hivemind_{name}", about)
    metric.add_metric([], value)
    return metric


def make_histogram(name: str, about: str, latencies: HistogramSnapshot) -> Metric:
    metric = HistogramMetricFamily(f"hivemind_{name}", about)
    names = [*map(str, LATENCY_BUCKETS_S), "+Inf"]
    metric.add_metric([], list(zip(names, accumulate(latencies.counts), strict=True)), latencies.sum_s)
    return metric


class MetricsRegistry:
    """A registry of metrics sources: functions that yield the current metrics of one daemon component."""

    def __init__(self) -> None:
        process = CollectorRegistry(auto_describe=False)
        ProcessCollector(registry=process)
        PlatformCollector(registry=process)
        self._sources: list[tuple[Collector, Source]] = [("node", process.collect)]

    def add(self, collector: Collector, source: Source) -> None:
        """Register a source. `collector` is the group that its metrics belong to."""
        self._sources.append((collector, source))

    def render(self, collectors: Container[str] = COLLECTORS) -> bytes:
        """Return the metrics of the groups in `collectors`, in the Prometheus text format."""
        return generate_latest(_SourcesCollector([source for group, source in self._sources if group in collectors]))


class _SourcesCollector:
    """Adapts `sources` to the collector interface that `generate_latest` expects."""

    def __init__(self, sources: Iterable[Source]) -> None:
        self._sources = sources

    def collect(self) -> Iterator[Metric]:
        for source in self._sources:
            metrics: list[Metric] = []
            with catch_and_report("metrics"):
                metrics += source()
            yield from metrics


def make_node_count_metrics_source(fsm: StateMachine) -> Source:
    """Return a metrics source for the cluster's node counts and this node's applied log index."""

    def collect() -> Iterator[Metric]:
        nodes = [node for node in fsm.state.nodes.values() if node.status is not NodeStatus.LEFT]
        yield make_gauge("node_count", "Number of nodes in the cluster", len(nodes))
        yield make_count_by_label_gauge(
            "node_status_count", "Number of nodes by status", "status", (node.status.value for node in nodes)
        )
        yield make_gauge("applied_index", "Log index of the last entry applied here", fsm.index)
        checkpoint = max(fsm.checkpoints, default=0)
        yield make_gauge(
            "state_checkpoint_index", "Log index of the newest fingerprint kept for comparison", checkpoint
        )

    return collect


def make_container_count_metrics_source(fsm: StateMachine) -> Source:
    def collect() -> Iterator[Metric]:
        state = fsm.state
        yield make_gauge("container_count", "Number of containers managed by Hivemind", len(state.tasks))
        words = (task.status.state.api_name for task in state.tasks.values())
        yield make_count_by_label_gauge("container_status_count", "Number of containers by status", "status", words)
        yield make_gauge("app_count", "Number of applications", len(state.apps))

    return collect


def make_health_metrics_source(fsm: StateMachine) -> Source:
    """Return a metrics source for container health and alert counts."""

    def collect() -> Iterator[Metric]:
        state = fsm.state
        running = (task.status.worst_health.value for task in state.tasks.values() if not task.status.state.terminal)
        yield make_count_by_label_gauge("container_health_count", "Number of containers by health", "health", running)
        severities = Counter(alert.severity for alert in state.alerts.values())
        alerts = GaugeMetricFamily("hivemind_alert_count", "Number of alerts by severity", labels=["severity"])
        for severity in Severity:
            alerts.add_metric([severity.value], severities[severity])
        yield alerts

    return collect


def make_scheduler_metrics_source(fsm: StateMachine) -> Source:
    def collect() -> Iterator[Metric]:
        state = fsm.state
        without_node = [task for task in state.tasks.values() if task.node_id is None and task.wanted]
        yield make_gauge("scheduler_waiting_count", "Containers that have no node yet", len(without_node))
        lacking = sum(task.is_unschedulable for task in without_node)
        yield make_gauge("scheduler_unplaceable_count", "Containers that fit on no node", lacking)
        active = sum(deployment.status.active for deployment in state.deployments.values())
        yield make_gauge("scheduler_rollout_count", "Deployments in progress", active)

    return collect


def make_machine_usage_metrics_source(newest: Callable[[], NodeResourceSample | None]) -> Source:
    """Return a metrics source for this machine's CPU, memory and disk usage."""

    def collect() -> Iterator[Metric]:
        vitals = newest()
        if vitals is None:
            return
        yield make_gauge("node_cpu_ratio", "Share of the machine's CPU time in use", vitals.cpu_percent / 100)
        yield make_gauge("node_cpu_cores", "CPU cores of the machine", vitals.cpu_count)
        yield make_gauge(
            "node_load", "Mean number of processes that ran or waited for a CPU, in the last minute", vitals.load
        )
        yield make_gauge("node_memory_bytes", "Memory of the machine", vitals.memory_total_bytes)
        yield make_gauge("node_memory_used_bytes", "Memory in use", vitals.memory_used_bytes)
        yield make_gauge("node_disk_bytes", "Size of the disk of the data directory", vitals.disk_total_bytes)
        yield make_gauge("node_disk_used_bytes", "Disk space in use", vitals.disk_used_bytes)

    return collect


def make_count_by_label_gauge(name: str, about: str, label: str, values: Iterable[str]) -> Metric:
    """Return a gauge that counts how often each of `values` occurs, with the value in the label `label`."""
    metric = GaugeMetricFamily(f"hivemind_{name}", about, labels=[label])
    for value, count in sorted(Counter(values).items()):
        metric.add_metric([value], count)
    return metric


def make_raft_metrics_source(raft: RaftNode) -> Source:
    """Return a metrics source for this node's Raft state."""

    def collect() -> Iterator[Metric]:
        yield make_gauge("raft_term", "Raft term", raft.term)
        yield make_gauge("raft_is_leader", "1 if this node is the leader", raft.is_leader)
        yield make_gauge("raft_voters", "Number of voters", len(raft.voters))
        yield make_gauge("raft_commit_index", "Log index up to which entries are committed", raft.commit_index)
        contact_s = raft.last_leader_contact_s
        yield make_gauge("raft_last_leader_contact_seconds", "Time since the leader was heard", contact_s)
        yield make_gauge("raft_applied_index", "Log index up to which entries are applied here", raft.applied_index)
        if (figures := raft.metrics()) is not None:
            yield from _list_raft_detail_metrics(figures)

    return collect


def _list_raft_detail_metrics(figures: RaftMetrics) -> Iterator[Metric]:
    yield make_counter("raft_elections", "Elections that this node began", figures.elections)
    yield make_counter("raft_proposals", "Entries proposed here while leading", figures.proposals)
    yield make_counter("raft_proposals_failed", "Proposals that were refused or not answered", figures.proposals_failed)
    yield make_histogram(
        "raft_commit_seconds", "From proposing an entry to applied, at the leader", figures.commit_latency
    )
    yield make_histogram("raft_sync_seconds", "Write and fdatasync of the journal", figures.sync_latency)
    yield make_gauge("raft_journal_bytes", "Size of the entries in the journal", figures.journal_bytes)
    yield make_gauge("raft_journal_entries", "Number of entries in the journal", figures.journal_entries)
    yield make_gauge("raft_journal_segments", "Files that the journal has on disk", figures.journal_segments)
    yield make_gauge("raft_snapshot_index", "Log index of the newest snapshot", figures.snapshot_index)
    yield make_gauge("raft_snapshot_bytes", "Size of the snapshot written last in this run", figures.snapshot_bytes)
    yield make_gauge("raft_snapshot_write_seconds", "How long it took to write it", figures.snapshot_write_s)
    yield make_gauge("raft_storage_full", "1 if the disk has no room for the log", figures.storage_full)
    lag = GaugeMetricFamily(
        "hivemind_raft_follower_lag_entries", "Entries that a follower lacks, as the leader sees it", labels=["node"]
    )
    for node_id, entries in sorted(figures.follower_lag_entries.items()):
        lag.add_metric([node_id], entries)
    yield lag


def make_image_cleanup_metrics_source(counts: RemovedImageTotals) -> Source:
    """Return a metrics source for the unused images that this node has removed."""

    def collect() -> Iterator[Metric]:
        yield make_counter("images_removed", "Unused images removed from this node", counts.removed)
        yield make_counter("images_freed_bytes", "Disk space that their removal has freed", counts.freed_bytes)

    return collect


def make_loop_lag_metrics_source(lag: LoopLagMonitor) -> Source:
    """Return a metrics source for how long task steps blocked the event loop."""

    def collect() -> Iterator[Metric]:
        report = lag.get_lag_report()
        yield make_gauge(
            "loop_lag_max_seconds", f"The longest step of the loop ({report.longest_task})", report.longest_s
        )
        about = f"The most CPU time of a step of the loop ({report.longest_cpu_task})"
        yield make_gauge("loop_lag_max_cpu_seconds", about, report.longest_cpu_s)
        steps = CounterMetricFamily("hivemind_loop_slow_steps", "Steps of the loop longer than", labels=["over_s"])
        for bound_s, count in zip(BUCKETS_S, report.steps_over, strict=True):
            steps.add_metric([str(bound_s)], count)
        yield steps

    return collect


def make_struct_field_metrics_source(prefix: str, about: str, snapshot: Callable[[], object]) -> Source:
    """Return a metrics source that exposes a Struct's numeric fields as gauges ``hivemind_<prefix>_<field>``."""

    def collect() -> Iterator[Metric]:
        struct = snapshot()
        for field in struct.__struct_fields__:  # type: ignore[attr-defined]
            value = getattr(struct, field)
            if isinstance(value, int | float):
                yield make_gauge(f"{prefix}_{field}", f"{about}: {field.replace('_', ' ')}", value)

    return collect


def make_network_policy_metrics_source(counts: Callable[[], Mapping[tuple[str, str], int]]) -> Source:
    """Return a metrics source for the new connections that network policies allowed or rejected on this node."""

    def collect() -> Iterator[Metric]:
        about = "Packets of new connections that a network policy let pass or refused here"
        metric = CounterMetricFamily("hivemind_network_policy_packets", about, labels=["policy", "verdict"])
        for (policy, verdict), packets in sorted(counts().items()):
            metric.add_metric([policy, verdict], packets)
        yield metric

    return collect
