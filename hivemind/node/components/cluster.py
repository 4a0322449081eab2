"""The daemon components for cluster membership: the cluster view, state consistency checks, join and leave."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import trio

from api.dispatch.revocation_report import warn_of_unconfirmed_nodes
from api.interfaces.applied_index import CONFIRM_APPLIED, confirm_applied
from consensus.clock import CLOCK
from consensus.commands import StartNode, TaskReport
from consensus.log.feature_levels import FIELDS_SINCE
from consensus.store.state import State
from hivemind.api_server.maintenance import TRANSFER_SERVICE, ClusterMaintenance
from hivemind.cluster import orchestrator_deps, partition_watch, state_check, stored_clock_state, view
from hivemind.cluster.clock_watch import ClockWatch
from hivemind.cluster.duplicate_identity import DuplicateIdentityGuard
from hivemind.cluster.future_timestamps import watch_future_timestamps
from hivemind.cluster.gossip_exchange import register_exchange_handlers
from hivemind.cluster.known_peers import KnownPeersWriter
from hivemind.cluster.log_reversion_watch import report_raft_log_reversions
from hivemind.cluster.moved_member_search import MovedMemberSearch
from hivemind.cluster.orchestrator_deps import GossipMembers, PeerPinger
from hivemind.cluster.partition_watch import PartialPartitionWatch
from hivemind.cluster.quorum_watch import QuorumWatch
from hivemind.cluster.slow_disk_watch import SlowDiskWatch, measure_fsync_s
from hivemind.cluster.state_check import StateDivergenceChecker
from hivemind.cluster.udp_watch import alert_while_udp_blocked
from hivemind.cluster.view import ClusterView
from hivemind.credentials import password_reset
from hivemind.installation import method
from hivemind.lifecycle import leaving
from hivemind.lifecycle.join_handler import JoinHandler
from hivemind.lifecycle.leaving import LeaveHandler
from hivemind.lifecycle.node_announcer import NodeAnnouncer
from hivemind.lifecycle.removal_watch import RemovalWatcher
from hivemind.lifecycle.shutdown_handover import ShutdownHandover
from hivemind.node.core import NodeCore
from hivemind.node.host.address_change import AddressChangeWatcher
from hivemind.node.monitors.crash_loop import alert_while_crash_looping
from hivemind.node.monitors.failure_reporter import ComponentFailureReporter
from hivemind.node.monitors.oom_kill_watch import OomKillWatch
from hivemind.node.monitors.problem_reporter import ProblemReporter
from hivemind.observability import systemd_notify
from membership import Membership, MemberState
from runtime.node.oom_kills import OomKillDetector
from runtime.supervision.failures import FailureTracker
from runtime.supervision.problems import ProblemTracker
from runtime.supervision.supervisor import Component


class ClusterComponents:
    """Builds the cluster membership components, and registers their peer RPC services.

    `hand_over` copies this node's images to other nodes before it leaves. `unreported` returns the task statuses that
    this node has not reported to the cluster yet.
    """

    def __init__(
        self,
        core: NodeCore,
        membership: Membership,
        *,
        hand_over: Callable[[], Awaitable[None]],
        unreported: Callable[[], Mapping[str, TaskReport]],
    ) -> None:
        config, node_id, fsm, channel = core.config, core.node_id, core.fsm, core.channel
        core.addresses.use_gossip_addresses(membership.members)
        self.known_peers = KnownPeersWriter(config.data_dir, fsm, core.addresses.known_peers)
        self._seed_search = MovedMemberSearch(
            core.identity,
            config.join,
            core.addresses,
            membership,
            has_leader=lambda: core.raft.leader_id is not None,
            rng=core.rng,
        )
        self._leader_calls = core.leader_calls
        self.state_check = _make_state_check(core, membership)
        core.raft.image_failed = self.state_check.replace_damaged_state
        self.members = GossipMembers(membership)
        self._address = AddressChangeWatcher(
            config,
            fsm,
            core.restart.original_address,
            core.restart.request,
            lambda at_s: core.identity_keeper.identity.expired(at_s),
        )
        self._watch_udp = partial(alert_while_udp_blocked, node_id, fsm, core.proposer, membership.health)
        self.quorum = QuorumWatch(
            core.raft, fsm, self.members, self._address.explain_lost_address, restart_grace_s=config.restart_grace_s
        )
        self.view = ClusterView(
            core.raft,
            membership,
            fsm,
            core.leader_calls,
            self.quorum,
            unfit=lambda: self.state_check.state_unusable_reason,
            failing_parts=lambda: self.failure_reporter.list_failing_component_names(),
        )
        self._duplicates = DuplicateIdentityGuard(
            core.boot_id,
            channel,
            core.addresses,
            membership.members,
            fsm,
            core.proposer,
            read_barrier=self.view.read_barrier,
        )
        self.failures = FailureTracker()
        self.failure_reporter: ComponentFailureReporter = ComponentFailureReporter(
            node_id, fsm, core.proposer, self.failures, self.view.caught_up, safe_mode=config.safe_mode
        )
        self.problems = ProblemTracker()
        self._problem_reporter = ProblemReporter(node_id, fsm, core.proposer, self.problems, self.view.caught_up)
        self.leaving = LeaveHandler(node_id, fsm, core.proposer, core.raft, membership, hand_over=hand_over)
        self.removal = RemovalWatcher(fsm, self.view, self.leaving, channel.removal_notices)
        self.presence = NodeAnnouncer(
            node_id,
            core.boot_id,
            core.facts,
            proposer=core.proposer,
            raft=core.raft,
            rng=core.rng,
            list_not_serving=lambda: _list_tasks_not_serving(fsm.state, unreported()),
        )
        installed = method.identify_installed_files()
        self.shutdown = ShutdownHandover(
            node_id,
            fsm,
            core.proposer,
            has_leader=lambda: core.raft.leader_id is not None,
            is_final=systemd_notify.is_stopping_without_restart,
            is_replaced=lambda: not core.restart.requested.is_set() and method.identify_installed_files() != installed,
        )
        self.ping = PeerPinger(channel)
        self.upkeep = ClusterMaintenance(core.raft, channel, folder=config.data_dir)
        self.clocks = ClockWatch(
            node_id, CLOCK, channel, fsm, core.proposer, partial(_list_clock_comparison_peers, core)
        )
        self._link_watch = PartialPartitionWatch(
            core.raft,
            fsm,
            core.leader_proposer,
            channel,
            partial(_is_node_alive_in_gossip, membership),
            lost_after_s=config.lost_after_s,
        )
        self._monitors = _make_monitors(core, self.view.caught_up)
        self._register_peer_services(core, membership)

    def _register_peer_services(self, core: NodeCore, membership: Membership) -> None:
        fsm, channel = core.fsm, core.channel
        channel.set_caller_index_barrier(self.view.wait_for_caller_index)
        register_exchange_handlers(channel, membership)
        channel.register_contact_listener(membership.contact)
        channel.register_removed_node_check(self.view.explain_node_removal)
        admissions = _make_join_handler(core, self.view)
        channel.register_join_handler(admissions.admit_node)
        channel.register_secret_proof_handler(admissions.prove_join_secret)
        channel.serve(view.INDEX_SERVICE, self.view.serve_read_index)
        channel.serve(view.BARRIER_SERVICE, self.view.serve_read_barrier)
        core.nodes.serve(CONFIRM_APPLIED, partial(confirm_applied, fsm))
        channel.serve(orchestrator_deps.PING_SERVICE, self.ping.serve)
        channel.serve(partition_watch.PROBE_SERVICE, self._link_watch.serve_reachability_probe)
        channel.serve(leaving.SERVICE, self.leaving.serve)
        reset = password_reset.PasswordResetHandler(
            fsm,
            core.proposer,
            hash_password=core.passwords.hash,
            catch_up=self.view.catch_up,
            warn_of_unconfirmed_nodes=partial(warn_of_unconfirmed_nodes, fsm, core.nodes, may_see_nodes=True),
        )
        channel.serve(password_reset.SERVICE, reset.serve)
        channel.serve(TRANSFER_SERVICE, self.upkeep.serve_leadership_transfer)
        channel.serve(state_check.CHECKPOINT_SERVICE, self.state_check.serve_fingerprint_at_index)
        channel.serve(state_check.WRONG_STATE_SERVICE, self.state_check.serve_divergence_notice)
        channel.serve_stream(state_check.STATE_SERVICE, self.state_check.serve_state_snapshot)

    def list_components(self) -> list[Component]:
        return [
            Component("failure-reports", self.failure_reporter.run, optional=False),
            Component("problem-reports", self._problem_reporter.run, optional=False),
            Component("state-check", self.state_check.run, optional=False),
            Component("leader-calls", self._leader_calls.run, optional=False),
            Component("members", self.members.run, optional=False),
            Component("seed-search", self._seed_search.run, optional=False),
            Component("duplicates", self._duplicates.run, optional=False),
            Component("clocks", self.clocks.run, optional=False),
            Component("quorum-watch", self.quorum.run, optional=False),
            Component("address-change", self._address.run, optional=False),
            Component("udp-watch", self._watch_udp),
            Component("link-watch", self._link_watch.run),
            *self._monitors,
        ]


def _make_monitors(core: NodeCore, caught_up: Callable[[], Awaitable[None]]) -> list[Component]:
    """Return the components that watch this node's disk, clock, log, crashes and memory, in start order."""
    node_id, fsm, proposer, data_dir = core.node_id, core.fsm, core.proposer, core.config.data_dir
    measure_fsync = partial(measure_fsync_s, data_dir, trio.CapacityLimiter(1))
    slow_disk = SlowDiskWatch(node_id, fsm, proposer, lambda: core.raft.flush_duration_s, measure_fsync)
    correct_times = partial(watch_future_timestamps, CLOCK, fsm, core.leader_proposer, lambda: core.raft.is_leader)
    memory = OomKillWatch(node_id, fsm, proposer, partial(OomKillDetector, look_back=core.crashes.count > 0), caught_up)
    return [
        Component("slow-disk-watch", slow_disk.run),
        Component("last-time", partial(stored_clock_state.save_periodically, data_dir, CLOCK), optional=False),
        Component("future-times", correct_times),
        Component("reversions", partial(report_raft_log_reversions, core.raft, fsm, proposer)),
        Component(
            "crash-reports",
            partial(alert_while_crash_looping, node_id, core.crashes, fsm, proposer, caught_up),
            optional=False,
        ),
        Component("memory-watch", memory.run),
    ]


def _is_node_alive_in_gossip(membership: Membership, node_id: str) -> bool:
    return (member := membership.members.get(node_id)) is not None and member.state is MemberState.ALIVE


def _list_clock_comparison_peers(core: NodeCore) -> list[str]:
    """Return the nodes to compare clocks with, in order of preference."""
    leader = [core.raft.leader_id] if core.raft.leader_id else []
    # Three or more voters are enough to form a majority of clocks.
    others = () if len(core.raft.voters) >= 3 else sorted(core.addresses.map_other_node_addresses(core.node_id))
    return [*leader, *core.raft.voters, *others]


def _make_state_check(core: NodeCore, membership: Membership) -> StateDivergenceChecker:
    return StateDivergenceChecker(
        core.fsm,
        core.raft,
        core.channel,
        members=lambda: [name for name, member in membership.members.items() if member.state is MemberState.ALIVE],
        folder=core.config.data_dir,
        period_s=state_check.LOCAL_PERIOD_S if core.config.preset == "local" else state_check.PERIOD_S,
    )


def _make_join_handler(core: NodeCore, cluster_view: ClusterView) -> JoinHandler:
    return JoinHandler(
        core.fsm,
        core.proposer,
        identity=lambda: core.identity_keeper.identity,
        voters=lambda: core.raft.voters,
        position=lambda: core.raft.applied_position,
        voteless=cluster_view.wait_until_non_voter,
    )


def _list_tasks_not_serving(state: State, reports: Mapping[str, TaskReport]) -> tuple[str, ...]:
    """Return the ids of the tasks that are serving according to `state`, but not according to `reports`."""
    if state.feature_level < FIELDS_SINCE[StartNode, "not_serving"]:
        return ()
    stored = ((state.tasks.get(task_id), report.status) for task_id, report in reports.items())
    return tuple(task.id for task, status in stored if task is not None and task.status.serves and not status.serves)
