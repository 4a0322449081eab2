"""Container and node data for API clients: logs, exec, metrics and usage.

app_logs.py              the merged logs of all containers of an app or of a job run
prometheus_discovery.py  Prometheus service discovery
fan_out.py               sends a query to one node, or fans it out to all nodes
exec_socket.py           runs a command in a container over a WebSocket
removed_containers.py    finds removed containers whose logs their nodes still keep
log_cursor.py            a client's position in a followed log, for resuming on any node
log_reader.py            the interface for reading a container's log
masked_logs.py           reads logs with the values of the container's secrets masked
secret_mask.py           pure: replaces the values of secrets in a log line
log_stream.py            streams log lines from any node as plain text, Server-Sent Events or multiplexed frames
replica_containers.py    selects a container of a replica: the main container, an init container or a sidecar
scraping.py              fetches an HTTP page from a container's port
cluster_upgrades.py      finds cluster upgrades, which only their source nodes know about
usage_sums.py            sums the usage that nodes report for an app
"""
