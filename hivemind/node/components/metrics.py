"""Registers the metrics of all of a node's components."""

from hivemind.node.components.cluster import ClusterComponents
from hivemind.node.components.containers import ContainerComponents
from hivemind.node.components.images import ImageComponents
from hivemind.node.components.network import NetworkComponents
from hivemind.node.components.proxy import ProxyComponents
from hivemind.node.components.storage import StorageComponents
from hivemind.node.core import NodeCore
from hivemind.observability import gossip_metrics, metrics
from hivemind.observability.component_metrics import make_component_metrics_source
from hivemind.observability.container_metrics import make_usage_metrics_source
from hivemind.observability.dns_metrics import make_dns_metrics_source
from hivemind.observability.mirror_metrics import make_mirror_lag_metrics_source
from hivemind.observability.request_metrics import make_request_metrics_source
from membership import Membership


def register_component_metrics(
    core: NodeCore,
    membership: Membership,
    cluster: ClusterComponents,
    network: NetworkComponents,
    containers: ContainerComponents,
    storage: StorageComponents,
    images: ImageComponents,
    proxy: ProxyComponents,
) -> metrics.MetricsRegistry:
    figures = metrics.MetricsRegistry()
    figures.add("node", metrics.make_node_count_metrics_source(core.fsm))
    figures.add("node", metrics.make_raft_metrics_source(core.raft))
    figures.add("node", metrics.make_loop_lag_metrics_source(core.loop_lag))
    figures.add("container", metrics.make_container_count_metrics_source(core.fsm))
    figures.add("health", metrics.make_health_metrics_source(core.fsm))
    figures.add("scheduler", metrics.make_scheduler_metrics_source(core.fsm))
    figures.add("network", gossip_metrics.make_gossip_metrics_source(membership.health))
    figures.add("network", metrics.make_struct_field_metrics_source("peer", "Peer channel", core.channel.metrics))
    figures.add("health", make_component_metrics_source(cluster.failures))
    figures.add("node", metrics.make_machine_usage_metrics_source(lambda: containers.vitals.newest))
    figures.add("node", metrics.make_image_cleanup_metrics_source(images.cleaner.counts))
    figures.add("node", make_mirror_lag_metrics_source(storage.mirrors.list_local_mirror_lags))
    figures.add("container", make_usage_metrics_source(lambda: containers.usage.newest))
    figures.add("container", make_request_metrics_source(lambda: proxy.figures.totals.apps))
    figures.add("network", metrics.make_network_policy_metrics_source(lambda: network.packet_rules.counts))
    figures.add("network", make_dns_metrics_source(network.resolver.counters))
    return figures
