"""API views of node pools, with their current size and cost."""

from msgspec import Struct
from msgspec.structs import asdict

from consensus.model.cloud_machine import MachinePhase
from consensus.model.node import NodeStatus
from consensus.model.node_pool import HOURS_PER_MONTH, NodePool, NodePoolReport
from consensus.model.sizes_and_durations import Duration
from consensus.store.state import State


class NodePoolItem(Struct, frozen=True, kw_only=True):
    """A node pool: a group of identical cloud machines that scales with the needs of containers.

    Attributes:
        min, max: the minimum and maximum number of machines.
        provider: the name of a cloud provider.
        remove_after: how long a machine must be unneeded before it is removed.
        monthly_cost_limit: the cost limit, in the provider's currency.
        hourly_price: the price of one machine, or null to use the provider's price.
        machines: the current number of machines, including those being created.
        ready: how many of those machines are ready nodes.
        deleting: how many additional machines are being deleted.
        monthly_cost: the cost of `machines`, in `currency`. Null if the price is unknown.
        message: what the pool is doing, or why it cannot provide the capacity that containers need.
    """

    name: str
    min: int
    max: int
    provider: str
    instance_type: str
    zone: str
    disk_size_gb: int
    image: str
    network: str
    ssh_keys: list[str]
    tags: dict[str, str]
    labels: dict[str, str]
    remove_after: Duration
    monthly_cost_limit: float | None
    hourly_price: float | None
    machines: int
    ready: int
    deleting: int
    monthly_cost: float | None
    currency: str
    message: str


def make_node_pool_item(state: State, pool: NodePool) -> NodePoolItem:
    machines = [machine for machine in state.cloud_machines.values() if machine.pool == pool.name]
    nodes = [state.nodes.get(machine.node_id) for machine in machines if machine.counts]
    report = state.pool_reports.get(pool.name) or NodePoolReport(name=pool.name)
    price = pool.hourly_price or (report.hourly_price if report.instance_type == pool.instance_type else None)
    return NodePoolItem(
        **asdict(pool),
        machines=len(nodes),
        ready=sum(node is not None and node.status is NodeStatus.READY for node in nodes),
        deleting=sum(machine.phase is MachinePhase.DELETING for machine in machines),
        monthly_cost=None if price is None else round(price * HOURS_PER_MONTH * len(nodes), 2),
        currency=report.currency,
        message=report.message,
    )
