"""The daemon's log and its metrics.

logs.py            structured events on standard error
metrics.py         the metrics; gossip_metrics.py, dns_metrics.py, container_metrics.py, request_metrics.py,
                   export_metrics.py: those of gossip, of names, of what containers use, of requests to the domains of
                   apps, and of what other systems get
part_metrics.py    the metrics of parts that fail
mirror_metrics.py  the lag of this node's copies of volumes
address_metrics.py the floating addresses that this node holds
loop_lag.py        how long single steps block the event loop
service_manager.py notifies systemd of the daemon's state
"""
