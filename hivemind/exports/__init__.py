"""Exports from each node to other systems: metrics on a separate port, traces and logs.

gateway.py         the exports of all nodes: their states and tests
following.py       runs an export as the cluster's settings say
metrics_port.py    metrics for Prometheus

log_export.py      the logs of this node's containers, and of its daemon
audit_export.py    the audit log, which only the leader sends
container_log.py   reads a container's log from the last exported position (positions.py, log_lines.py)
courier.py         gathers lines of all containers into batches
delivery.py        retries a batch until the target accepts it
log_targets.py     Elasticsearch, Loki and OTLP; syslog.py; log_formats.py: their formats, protobuf.py: of OTLP
http_target.py     authenticated requests; answers.py: interprets their responses

trace_export.py    sends spans (spans.py) in the formats of Jaeger and OTLP (trace_formats.py)
tracer.py          spans of requests; container_spans.py: of the containers that they start
"""
