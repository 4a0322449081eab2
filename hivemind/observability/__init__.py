"""The daemon's logging and Prometheus metrics.

logging_setup.py        structured log events on standard error
metrics.py              the metrics registry, and the node, container, scheduler and Raft metrics
gossip_metrics.py       gossip metrics; dns_metrics.py: DNS resolver metrics
container_metrics.py    the resource usage of containers; request_metrics.py: HTTP requests to app domains
export_metrics.py       metrics about exports to other systems
component_metrics.py    metrics about failing daemon components
mirror_metrics.py       the replication lag of this node's volume mirrors
floating_ip_metrics.py  the floating addresses that this node holds
loop_lag.py             measures how long individual task steps block the event loop
systemd_notify.py       notifies systemd of the daemon's state
"""
