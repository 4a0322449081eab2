"""The ports on which a replica must listen before it gets requests."""

from msgspec import Struct

from consensus.log.feature_levels import MEASURED_STATES
from consensus.model.app import revision_to_log_index
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ComingPorts
from consensus.model.task import Task
from consensus.store.state import State

_NONE = ComingPorts()


class AwaitedPorts(Struct, frozen=True, kw_only=True):
    """The container ports that external clients use, and that the node waits for a replica to open.

    Attributes:
        replica: the replica's name, for messages.
        tcp: the target ports of the routes or, if there are no routes, the published TCP ports.
        udp: the published UDP ports, if there are no routes.
        is_routed: whether the ports are route targets, which must all be open. For published ports, one open port is
            enough, because programs often use only some of them.
        holds_traffic: whether the replica gets no requests while a port is closed. Otherwise the closed port is only
            reported. False for a spec that an earlier version stored, whose replicas may have been serving other apps
            on a different port.
    """

    replica: str
    tcp: frozenset[int]
    udp: frozenset[int] = frozenset()
    is_routed: bool = False
    holds_traffic: bool = True


def find_awaited_ports(state: State, task: Task) -> AwaitedPorts | None:
    """Return the ports that the node waits for before the task gets requests, or None if there are none."""
    if task.run or state.feature_level < MEASURED_STATES:
        return None
    spec = state.specs[task.app, task.revision]
    if not spec.ports or (spec.health_check is not None and spec.health_check.disable):
        return None
    upgrade = state.upgrades.get(str(MEASURED_STATES))
    holds_traffic = upgrade is None or revision_to_log_index(task.revision) > upgrade.index
    checkpoint = state.last_deploys.get(spec.namespace)
    coming = _NONE if checkpoint is None else checkpoint.coming_ports.get(strip_namespace(task.app), _NONE)
    if routed := spec.routed_ports.union(coming.routed):
        return AwaitedPorts(replica=task.name, tcp=routed, is_routed=True, holds_traffic=holds_traffic)
    tcp, udp = (spec.published_container_ports.get(protocol, frozenset()) for protocol in ("tcp", "udp"))
    tcp = tcp.union(coming.published)
    return AwaitedPorts(replica=task.name, tcp=tcp, udp=udp, holds_traffic=holds_traffic) if tcp else None


def routes_to_new_port(before: AppSpec, after: AppSpec) -> bool:
    """Return whether an update points an existing route at a port that no route used before."""
    untried = after.routed_ports - before.routed_ports
    return any(route.key in before.route_keys and after.find_route_port(route) in untried for route in after.routes)
