"""Runs a node: starts its components in order, and stops them on request or after leaving the cluster.

Only an error in the Raft log, the peer channel or gossip terminates the daemon. Everything else runs as a supervised
component (`Component`).
"""

from collections.abc import Awaitable, Callable
from functools import partial

import structlog
import trio
from msgspec.structs import replace

from consensus.clock import CLOCK
from consensus.raft.errors import format_rejoin_instructions
from consensus.replica.row_encoding import precompute_encoding_plans
from hivemind.cluster import stored_clock_state
from hivemind.cluster.gossip_meta import DaemonIntent
from hivemind.lifecycle import cloned_machine_check, leaving, post_join
from hivemind.lifecycle.bind_errors import convert_bind_errors
from hivemind.lifecycle.errors import StartupError
from hivemind.lifecycle.post_join import PostJoinSteps, StartAsFounder, StartAsLearner, StartFromBackup
from hivemind.node import memory_tuning
from hivemind.node.assembly import encode_gossip_meta, open_gossip_membership
from hivemind.node.components.wiring import NodeComponents
from hivemind.node.core import NodeCore
from hivemind.node.host.data_dir import forget_cluster
from hivemind.observability import systemd_notify
from hivemind.recovery.repairs import explain_failed_entry
from runtime import labels
from runtime.supervision.error_boundary import catch_and_report, current_component
from runtime.supervision.problems import current_problems
from runtime.supervision.supervisor import Component, Supervisor
from runtime.waiting import wait_first

log = structlog.get_logger()

CLEAN_UP_TIMEOUT_S = 30.0
_FIRST_LEASE_WAIT_S = 1.0
"""How long the other components and the API wait for the first renewal of this node's volume leases."""


class Daemon:
    """The daemon of one node. `run` returns after a clean shutdown.

    Args:
        steps: the setup that remains after a bootstrap, join or restore. None on all later starts.
    """

    def __init__(self, core: NodeCore, steps: PostJoinSteps | None) -> None:
        self.core = core
        self._steps = steps
        self._serving = trio.Event()
        self._left = trio.Event()
        self._refused = trio.Event()
        self._refusal: StartupError | None = None

    async def run(self, stop: trio.Event) -> None:
        """Run until `stop` is set, a restart is requested, or this node has left the cluster.

        Raises:
            StartupError, StorageError, OSError: the node cannot start or cannot continue.
        """
        async with open_gossip_membership(self.core) as membership:
            parts = NodeComponents(self.core, membership)
            # Failure reporting for work that runs outside any component, such as responses to other nodes.
            current_component.set(parts.cluster.failures.make_component_sink("daemon"))
            current_problems.set(parts.cluster.problems)
            # Like everything else that blocks the event loop for long, do this before the node starts to gossip.
            memory_tuning.freeze_objects()
            CLOCK.start(self.core.identity.valid_from_s, stored_clock_state.load(self.core.config.data_dir))
            try:
                async with trio.open_nursery() as nursery:
                    await self._start_all_components(parts, nursery)
                    await wait_first(stop.wait, self._left.wait, self.core.restart.requested.wait)
                    has_left = self._left.is_set()
                    await self._stop_serving_and_clean_up(parts, left=has_left)
                    nursery.cancel_scope.cancel()
            finally:
                CLOCK.stop()
                parts.certificates.close()
                await parts.cloud.aclose()
        if has_left:
            # Do this last, because Raft and gossip write their files until they have stopped.
            core = self.core
            await trio.to_thread.run_sync(forget_cluster, core.config.data_dir, core.fsm.state, core.node_id)

    async def _start_all_components(self, parts: NodeComponents, nursery: trio.Nursery) -> None:
        core, config = self.core, self.core.config
        supervisor = Supervisor(nursery, parts.cluster.failures, safe_mode=config.safe_mode)
        await supervisor.start([Component("known-peers", parts.cluster.known_peers.run, optional=False)])
        await self._start_raft_and_gossip(parts, nursery)
        await supervisor.start([*self._list_lifecycle_components(parts), *parts.list_first_components()])
        caught_up_by_s = trio.current_time() + config.leader_wait_s
        # After a crash, the leases are about to expire, and the rest of the start would compete for the CPU.
        with trio.move_on_after(min(_FIRST_LEASE_WAIT_S, config.leader_wait_s)):
            await parts.containers.fences.wait_for_first_renewal()
        await supervisor.start(map(self._skip_outbound_in_restore_dry_run, parts.list_components()))
        await supervisor.start(await parts.api.prepare_tls())
        await supervisor.start(map(self._skip_outbound_in_restore_dry_run, await parts.load_api_components()))
        # After a restart, the local state is stale. Wait for it to catch up, but continue with it if there is no
        # leader.
        with trio.move_on_at(caught_up_by_s), catch_and_report("the key of the secrets"):
            await parts.cluster.view.caught_up()
            # The secrets' key may have changed too. Without the current key, every submitted secret value would seem
            # new.
            await parts.keys.member_key_rotation.sync_member_key()
        await supervisor.start([self._make_critical_component("api", partial(self._serve_api, parts))])
        await self._serving.wait()
        precompute_encoding_plans()
        memory_tuning.tune_garbage_collector()
        await supervisor.start([Component("heap", memory_tuning.keep_trimming, optional=False)])
        core.loop_lag.start_counting()
        await supervisor.start([Component("leaving", partial(self._leave_cluster_when_asked, parts), optional=False)])
        systemd_notify.notify_started(f"node {core.node_id} runs, its API is at port {config.api_port}")

    async def _start_raft_and_gossip(self, parts: NodeComponents, nursery: trio.Nursery) -> None:
        """Start the peer channel, gossip and Raft. Their errors terminate the daemon, since membership needs them."""
        config = self.core.config
        with convert_bind_errors("peer channel, --peer-port", config.bind, config.peer_port):
            await nursery.start(self.core.channel.run)
        await nursery.start(parts.membership.run)
        # Compare clocks before this node can become the leader and prune or sign anything.
        await parts.cluster.clocks.compare_with_peer_clocks()
        await self._start_raft(nursery)
        nursery.start_soon(self._watch_fault)
        nursery.start_soon(self._watch_refusal)

    def _list_lifecycle_components(self, parts: NodeComponents) -> list[Component]:
        first_steps_done = partial(post_join.mark_done, self.core.config.data_dir)
        announce = partial(
            parts.cluster.presence.announce_start,
            self._steps,
            first_steps_done,
            self._serving,
            parts.cluster.view.caught_up,
        )
        meet = partial(parts.cluster.presence.join_gossip, parts.membership, self.core.addresses)
        return [
            self._make_critical_component("removal", partial(self._exit_on_node_removal, parts)),
            self._make_critical_component("clone-check", self._exit_on_duplicate_identity),
            Component("child-reaper", self.core.restart.reap_inherited_children, optional=False),
            Component("gossip-join", meet, optional=False),
            self._make_critical_component("presence", announce),
        ]

    def _skip_outbound_in_restore_dry_run(self, part: Component) -> Component:
        """Wrap a component that contacts external systems, so that it does not run in a recovery dry run.

        The wrapper first waits for the cluster state, because only that tells a new node whether it is in a dry run.
        """
        fsm = self.core.fsm

        async def run_unless_rehearsal() -> None:
            await fsm.watch.wait_until(lambda: fsm.state.cluster)
            if not fsm.state.is_restore_rehearsal:
                await part.run()

        return replace(part, run=run_unless_rehearsal) if part.outbound else part

    def _make_critical_component(self, name: str, run: Callable[[], Awaitable[None]]) -> Component:
        """Return a component whose `StartupError` terminates the daemon, as when the cluster rejects this node."""

        async def run_or_end() -> None:
            try:
                await run()
            except StartupError as error:
                self._refusal = error
                self._refused.set()

        return Component(name, run_or_end, optional=False)

    async def _watch_refusal(self) -> None:
        await self._refused.wait()
        assert self._refusal is not None
        raise self._refusal

    async def _serve_api(self, parts: NodeComponents) -> None:
        """Serve the API. If the port is in use, that terminates the daemon only during startup."""
        config = self.core.config
        if self._serving.is_set():
            await parts.api.run(self._serving.set)
            return
        with convert_bind_errors("API, --api-port", config.bind, config.api_port):
            await parts.api.run(self._serving.set)

    async def _start_raft(self, nursery: trio.Nursery) -> None:
        raft = self.core.raft
        if not raft.is_data_dir_initialised:
            match self._steps:
                case StartAsFounder():
                    raft.found()
                case StartAsLearner(voters=voters, joined_at=joined_at):
                    raft.join_as_learner(voters, joined_at)
                case StartFromBackup() | None:
                    data_dir = self.core.config.data_dir
                    raise StartupError(
                        f"{data_dir} has an identity but no Raft log. {format_rejoin_instructions(data_dir / 'raft')}"
                    )
        await nursery.start(raft.run)

    async def _watch_fault(self) -> None:
        """Terminate the daemon if its state machine cannot apply a log entry."""
        fsm = self.core.fsm
        while fsm.failed_entry is None:
            await fsm.watch.wait_until(lambda: fsm.failed_entry)
        raise StartupError(explain_failed_entry(fsm.failed_entry, self.core.config.data_dir))

    async def _exit_on_duplicate_identity(self) -> None:
        """Terminate the daemon if a peer finds that this node's identity is also running on another machine."""
        await cloned_machine_check.exit_as_duplicate(
            self.core.config.data_dir, await self.core.channel.wait_rejected_as_duplicate()
        )

    async def _exit_on_node_removal(self, parts: NodeComponents) -> None:
        """Terminate the daemon if this node is removed from the cluster.

        The node's containers are removed first, because they would otherwise run alongside their replacements.
        """
        reason = await parts.cluster.removal.wait_for_removal()
        log.warning("removed_from_the_cluster", node=self.core.node_id)
        parts.containers.agent.remove_all_containers()
        await self._remove_local_resources(parts)
        raise StartupError(reason)

    async def _leave_cluster_when_asked(self, parts: NodeComponents) -> None:
        await parts.cluster.leaving.run()
        self._left.set()

    async def _stop_serving_and_clean_up(self, parts: NodeComponents, *, left: bool) -> None:
        """Stop accepting requests and finish those in flight. If the node has left, also remove its containers."""
        if not left:
            await parts.addresses.hand_over_if_machine_stops()
            await parts.cluster.shutdown.hand_over()
        if not self.core.restart.requested.is_set():
            # systemd would kill a process that keeps running after this notification.
            systemd_notify.notify_stopping()
        parts.api.shutdown.set()
        if left:
            await self._remove_local_resources(parts)
        else:
            parts.membership.set_meta(encode_gossip_meta(self.core, DaemonIntent.RESTARTING))
            await parts.cluster.presence.announce_restart()
            await parts.containers.fences.extend_leases_for_restart(self.core.config.restart_grace_s)
        await parts.api.wait_for_requests_to_finish()
        await stored_clock_state.save(self.core.config.data_dir, CLOCK)

    async def _remove_local_resources(self, parts: NodeComponents) -> None:
        """Remove this node's containers and networks from the machine, giving up after a timeout."""
        await parts.addresses.holder.remove()
        with trio.move_on_after(CLEAN_UP_TIMEOUT_S):
            own = labels.make_node_ownership_labels(self.core.identity.cluster_id, self.core.node_id)
            await leaving.wait_until_no_containers(self.core.engine, own, parts.containers.agent.site_files.is_kept)
            await parts.proxy.remove()
            await parts.containers.data_delivery.clear()
            await parts.containers.agent.scratch.remove_all()
            await parts.containers.volumes.folder_copies.remove_unused(spared_s=0)
            if parts.network.container_network is not None:
                await parts.network.container_network.remove()
