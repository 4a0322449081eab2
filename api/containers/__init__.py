"""Reads from containers and nodes for clients: logs, commands, metrics and usage.

app_logs.py            the merged logs of all containers of an app or of a run
discovery.py           what Prometheus finds in the cluster
each_node.py           asks one node or all of them
exec_socket.py         runs a command in a container over a WebSocket
former_containers.py   finds containers that were removed, and whose logs their nodes keep for a while
log_cursor.py          the position of a client in a followed log, with which it can resume at any node
log_stream.py          streams log lines from any node as plain text, Server-Sent Events or multiplexed frames
replica_containers.py  chooses a container of a replica: the main one, an init container or a sidecar
scraping.py            gets a page over HTTP from a port of a container
upgrades.py            finds upgrades of the cluster, of which only their sources know
usage_sums.py          adds up what the nodes say about the usage of an app
"""
