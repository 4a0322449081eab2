"""Registers the metrics of all of a node's components."""

from __future__ import annotations

from hivemind.node.cluster_parts import ClusterParts
from hivemind.node.container_parts import ContainerParts
from hivemind.node.core import NodeCore
from hivemind.node.image_parts import ImageParts
from hivemind.node.network_parts import NetworkParts
from hivemind.node.proxy_parts import ProxyParts
from hivemind.observability import gossip_metrics, metrics
from hivemind.observability.container_metrics import of_usage
from hivemind.observability.dns_metrics import of_names
from hivemind.observability.mirror_metrics import collect_copy_metrics
from hivemind.observability.part_metrics import collect_part_metrics
from hivemind.observability.request_metrics import of_requests
from membership import Membership


def make_metrics(
    core: NodeCore,
    membership: Membership,
    cluster: ClusterParts,
    network: NetworkParts,
    containers: ContainerParts,
    images: ImageParts,
    proxy: ProxyParts,
) -> metrics.Metrics:
    figures = metrics.Metrics()
    figures.add("node", metrics.of_nodes(core.fsm))
    figures.add("node", metrics.of_raft(core.raft))
    figures.add("node", metrics.of_loop(core.loop_lag))
    figures.add("container", metrics.of_containers(core.fsm))
    figures.add("health", metrics.of_health(core.fsm))
    figures.add("scheduler", metrics.of_scheduler(core.fsm))
    figures.add("network", gossip_metrics.of_gossip(membership.health))
    figures.add("network", metrics.of_struct("peer", "Peer channel", core.channel.metrics))
    figures.add("health", collect_part_metrics(cluster.failures))
    figures.add("node", metrics.of_vitals(lambda: containers.vitals.newest))
    figures.add("node", metrics.of_images(images.cleaner.counts))
    figures.add("node", collect_copy_metrics(containers.mirrors.list_lags))
    figures.add("container", of_usage(lambda: containers.usage.newest))
    figures.add("container", of_requests(lambda: proxy.figures.totals.apps))
    figures.add("network", metrics.of_policies(lambda: network.packet_rules.counts))
    figures.add("network", of_names(network.resolver.counters))
    return figures
