"""The daemon components that export metrics, traces, logs and alerts to external systems."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial

from consensus import clock
from hivemind.alerting.notifier import FAST_TIMING, AlertNotifier, NotificationTiming
from hivemind.alerting.quorum_notifier import QuorumAlertSource, QuorumLossNotifier
from hivemind.alerting.senders import NotificationSender
from hivemind.cluster.orchestrator_deps import RaftViewAdapter
from hivemind.exports.audit_export import AuditExport
from hivemind.exports.container_spans import ContainerStartupTracer
from hivemind.exports.gateway import ExportsGateway
from hivemind.exports.log_export import LogExport
from hivemind.exports.metrics_port import MetricsServer
from hivemind.exports.trace_export import TraceExport
from hivemind.exports.tracer import RequestTracer
from hivemind.node.core import NodeCore
from hivemind.node.secret_reader import SecretReader
from hivemind.observability.logging_setup import own_lines
from hivemind.orchestrator.leader_only import run_while_leader
from runtime.container_gateway.local_handlers import LocalContainerHandlers
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.supervisor import Component


class TracingComponents:
    """The tracing components.

    They are built before the agent, because the agent reports container state changes to this object's `containers`
    attribute.
    """

    def __init__(self, core: NodeCore, secrets: SecretReader) -> None:
        self.export = TraceExport(
            core.node_id, core.fsm, login=secrets.read_by_reference, rng=core.rng, now_s=clock.now_s
        )
        self.requests = RequestTracer(
            self.export.get_tracing_settings, self.export.enqueue_span, rng=core.rng, now_s=clock.now_s
        )
        self.containers = ContainerStartupTracer(
            core.node_id,
            core.fsm,
            lambda: bool(self.export.get_tracing_settings().endpoint),
            self.export.enqueue_span,
            rng=core.rng,
            now_s=clock.now_s,
        )


class ExportComponents:
    """Builds the export components of a node. The API reaches every node's exporters through `on_nodes`.

    `caught_up` waits until the local state has caught up with the leader.
    """

    def __init__(
        self,
        core: NodeCore,
        tracing: TracingComponents,
        render_metrics: Callable[[Collection[str]], bytes],
        containers: LocalContainerHandlers,
        secrets: SecretReader,
        urls: UserUrlGuard,
        caught_up: Callable[[], Awaitable[None]],
        quorum: QuorumAlertSource,
    ) -> None:
        self._caught_up = caught_up
        config, fsm = core.config, core.fsm
        self._tracing = tracing
        self._metrics = MetricsServer(fsm, render_metrics, bind=config.bind)
        self._logs = LogExport(
            core.node_id,
            fsm,
            containers,
            own_lines,
            AuditExport(fsm, core.leader_proposer, partial(run_while_leader, RaftViewAdapter(core.raft))),
            login=secrets.read_by_reference,
            folder=config.data_dir,
            rng=core.rng,
            now_s=clock.now_s,
        )
        senders = NotificationSender(urls, secret=secrets.read_by_reference, now_s=clock.now_s)
        pace = FAST_TIMING if config.preset == "local" else NotificationTiming()
        self._quorum_alert = QuorumLossNotifier(fsm, quorum, senders, now_s=clock.now_s, pace=pace)
        self._alerts = AlertNotifier(
            fsm,
            core.leader_proposer,
            RaftViewAdapter(core.raft),
            senders,
            rng=core.rng,
            now_s=clock.now_s,
            pace=pace,
            describe_crash_loop=core.crashes.describe_crash_loop,
        )
        self.on_nodes = ExportsGateway(
            core.nodes,
            [self._metrics, self._alerts],
            {"tracing": tracing.export, "logging": self._logs},
            senders.test,
            check_port=self._metrics.check_port,
            leader=lambda: core.raft.leader_id,
        )

    def list_components(self) -> list[Component]:
        return [
            Component("metrics-port", self._metrics.run),
            Component("notifications", self._alerts.run, outbound=True),
            Component("quorum-notifications", self._quorum_alert.run, outbound=True),
            Component("log-export", partial(self._run_after_catch_up, self._logs.run), outbound=True),
            Component("trace-export", partial(self._run_after_catch_up, self._tracing.export.run), outbound=True),
        ]

    async def _run_after_catch_up(self, run: Callable[[], Awaitable[None]]) -> None:
        """Run an exporter once the local state has caught up.

        A starting daemon replays the Raft log, including outdated export settings, whose destinations must not receive
        anything.
        """
        await self._caught_up()
        await run()
