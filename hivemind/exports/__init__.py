"""What other systems get from each node: metrics at a port of their own, traces and logs.

gateway.py         the exports of all nodes: their states and tests
following.py       runs an export as the cluster's settings say
metrics_port.py    metrics for Prometheus

log_export.py      the logs of this node's containers, and of its daemon
audit_export.py    the audit log, which only the leader sends
container_log.py   reads the log of a container from where the target has it (positions.py, log_lines.py)
courier.py         gathers lines of all containers into batches
delivery.py        repeats a batch until the target takes it
log_targets.py     Elasticsearch, Loki and OTLP; syslog.py; log_formats.py: their formats, protobuf.py: of OTLP
http_target.py     requests with a login; answers.py: what their answers mean

trace_export.py    sends spans (spans.py) in the formats of Jaeger and OTLP (trace_formats.py)
tracer.py          spans of requests; container_spans.py: of the containers that they start
"""
