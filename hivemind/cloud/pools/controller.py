"""The leader's autoscaling controller, which periodically plans and executes changes to node pools."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from uuid import uuid4

import structlog
import trio
from msgspec.structs import replace

from api.interfaces.cloud_types import CloudError, InstanceType, OfferedTypes
from consensus.model.cloud_provider import CloudProvider
from consensus.queries.nodes.machine_request import UnreachableCluster, make_create_machine_command
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.cloud.pools.plan import AutoscalingPlan, PlannerInputs, PlannerMemory, plan_autoscaling
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.backoff import Backoff
from runtime.supervision.error_boundary import leave_out_failing

log = structlog.get_logger()

POLL_INTERVAL_S = 10.0
TYPES_TTL_S = 3600.0
"""How long a provider's instance types and prices are cached."""
RETRY_TYPES_S = 60.0
FIRST_PRICE_RETRY_S = 20.0
"""The initial delay before refetching instance types that came without prices, which may still be loading."""
MIN_SIZE_FOR_THREAD = 100
"""The combined number of nodes and tasks at which planning moves to a worker thread."""


class NodePoolController:
    """Adds machines to node pools and removes them, while this node is the leader.

    Args:
        types: fetches a provider's instance types. Raises CloudError.
        key: returns the cluster's secret key for fingerprints.
        scheme: the URL scheme of the nodes' API.
        cpu_use: returns each node's CPU utilisation as a fraction, by node ID.
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        types: Callable[[CloudProvider], Awaitable[OfferedTypes]],
        *,
        key: Callable[[], bytes],
        scheme: str,
        cpu_use: Callable[[], Mapping[str, float]],
        now_s: Callable[[], float],
    ) -> None:
        self._fsm = fsm
        self._try = partial(try_propose, proposer)
        self._raft = raft
        self._types = types
        self._key = key
        self._scheme = scheme
        self._cpu_use = cpu_use
        self._now_s = now_s

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, self._run_as_leader)

    async def _run_as_leader(self, _term: int) -> None:
        memory, offers = PlannerMemory(), _InstanceTypeCache(self._types)
        while True:
            pools = self._fsm.state.node_pools
            await offers.refresh(self._fsm.state)
            known = PlannerInputs(
                types=offers.types, troubles=offers.troubles, voters=self._raft.voters, cpu_use=self._cpu_use()
            )
            plan = await self._compute_plan(known, memory)
            memory = plan.memory
            await self._execute_plan(plan)
            # With no pools there is nothing to check, so wait without a timeout.
            with trio.move_on_after(POLL_INTERVAL_S if pools else float("inf")):
                await self._fsm.wait_for_change(node_pools=pools)

    async def _compute_plan(self, known: PlannerInputs, memory: PlannerMemory) -> AutoscalingPlan:
        state, now_s = self._fsm.state, self._now_s()

        def plan_for(pools: Sequence[str]) -> AutoscalingPlan:
            chosen = Map({name: state.node_pools[name] for name in pools})
            return plan_autoscaling(replace(state, node_pools=chosen), known, memory, now_s)

        if len(state.nodes) + len(state.tasks) < MIN_SIZE_FOR_THREAD or not state.node_pools:
            return leave_out_failing("node pool", state.node_pools, plan_for)
        return await trio.to_thread.run_sync(
            leave_out_failing, "node pool", state.node_pools, plan_for, abandon_on_cancel=True
        )

    async def _execute_plan(self, plan: AutoscalingPlan) -> None:
        for command in plan.commands:
            await self._try(command)
        now_s = self._now_s()
        for name, count in plan.creations.items():
            for _ in range(count):
                state = self._fsm.state
                pool, operation = state.node_pools.get(name), str(uuid4())
                if pool is None:
                    break
                try:
                    order = make_create_machine_command(
                        state,
                        f"{name}-{operation[:8]}",
                        pool.machine_spec,
                        operation=operation,
                        key=self._key(),
                        now_s=now_s,
                        scheme=self._scheme,
                        pool=name,
                    )
                except UnreachableCluster as error:
                    # The next plan reports this problem to users.
                    log.info("node_pool_waits", pool=name, reason=str(error))
                    break
                await self._try(order)


class _InstanceTypeCache:
    """A cache of the instance types of providers that have node pools, refreshed every `TYPES_TTL_S`."""

    def __init__(self, ask: Callable[[CloudProvider], Awaitable[OfferedTypes]]) -> None:
        self._ask = ask
        self._of: dict[str, tuple[CloudProvider, list[InstanceType]]] = {}
        self._next_s: dict[str, float] = {}
        self._price_pauses: dict[str, Backoff] = {}
        self.troubles: dict[str, str] = {}

    @property
    def types(self) -> dict[tuple[str, str], InstanceType]:
        return {(name, each.name): each for name, (_, offered) in self._of.items() for each in offered}

    async def refresh(self, state: State) -> None:
        for name in sorted({pool.provider for pool in state.node_pools.values()}):
            provider, known = state.cloud_providers[name], self._of.get(name)
            if known is not None and known[0] != provider:
                known = None
            if trio.current_time() < self._next_s.get(name, 0.0) and (known is not None or name in self.troubles):
                continue
            try:
                offered = await self._ask(provider)
                self._of[name] = provider, offered.types
                self.troubles.pop(name, None)
                pause_s = TYPES_TTL_S
                if offered.price_problem:
                    pauses = self._price_pauses.setdefault(
                        name, Backoff(first_s=FIRST_PRICE_RETRY_S, last_s=TYPES_TTL_S)
                    )
                    pause_s = pauses.next_delay_s()
                else:
                    self._price_pauses.pop(name, None)
                self._next_s[name] = trio.current_time() + pause_s
            except CloudError as error:
                log.info("cloud_types_unknown", provider=name, reason=str(error))
                self.troubles[name] = str(error)
                self._next_s[name] = trio.current_time() + RETRY_TYPES_S
