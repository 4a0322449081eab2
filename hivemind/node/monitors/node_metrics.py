"""Registers the metrics of all of a node's components."""

from __future__ import annotations

from hivemind.node.components.cluster import ClusterComponents
from hivemind.node.components.containers import ContainerComponents
from hivemind.node.components.images import ImageComponents
from hivemind.node.components.network import NetworkComponents
from hivemind.node.components.proxy import ProxyComponents
from hivemind.node.core import NodeCore
from hivemind.observability import gossip_metrics, metrics
from hivemind.observability.component_metrics import collect_component_metrics
from hivemind.observability.container_metrics import collect_usage_metrics
from hivemind.observability.dns_metrics import collect_dns_metrics
from hivemind.observability.mirror_metrics import collect_mirror_lag_metrics
from hivemind.observability.request_metrics import collect_request_metrics
from membership import Membership


def make_metrics(
    core: NodeCore,
    membership: Membership,
    cluster: ClusterComponents,
    network: NetworkComponents,
    containers: ContainerComponents,
    images: ImageComponents,
    proxy: ProxyComponents,
) -> metrics.Metrics:
    figures = metrics.Metrics()
    figures.add("node", metrics.collect_node_metrics(core.fsm))
    figures.add("node", metrics.collect_raft_metrics(core.raft))
    figures.add("node", metrics.collect_loop_metrics(core.loop_lag))
    figures.add("container", metrics.collect_container_metrics(core.fsm))
    figures.add("health", metrics.collect_health_metrics(core.fsm))
    figures.add("scheduler", metrics.collect_scheduler_metrics(core.fsm))
    figures.add("network", gossip_metrics.collect_gossip_metrics(membership.health))
    figures.add("network", metrics.collect_struct_metrics("peer", "Peer channel", core.channel.metrics))
    figures.add("health", collect_component_metrics(cluster.failures))
    figures.add("node", metrics.collect_machine_metrics(lambda: containers.vitals.newest))
    figures.add("node", metrics.collect_image_metrics(images.cleaner.counts))
    figures.add("node", collect_mirror_lag_metrics(containers.mirrors.list_lags))
    figures.add("container", collect_usage_metrics(lambda: containers.usage.newest))
    figures.add("container", collect_request_metrics(lambda: proxy.figures.totals.apps))
    figures.add("network", metrics.collect_policy_metrics(lambda: network.packet_rules.counts))
    figures.add("network", collect_dns_metrics(network.resolver.counters))
    return figures
