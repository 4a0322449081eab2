"""Container and node data for clients: logs, exec, metrics and usage.

app_logs.py            the merged logs of all containers of an app or of a run
discovery.py           Prometheus service discovery
each_node.py           queries one node or all of them
exec_socket.py         runs a command in a container over a WebSocket
former_containers.py   finds removed containers whose logs their nodes still keep
log_cursor.py          a client's position in a followed log, for resuming on any node
log_stream.py          streams log lines from any node as plain text, Server-Sent Events or multiplexed frames
replica_containers.py  chooses a container of a replica: the main one, an init container or a sidecar
scraping.py            fetches an HTTP page from a container's port
upgrades.py            finds cluster upgrades, which only their source nodes know about
usage_sums.py          sums the usage that nodes report for an app
"""
