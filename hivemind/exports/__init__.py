"""Export each node's metrics, traces and logs to external observability systems.

gateway.py          queries and tests the exports of all nodes
reconfiguration.py  runs an export, and restarts it when the cluster's settings change
metrics_port.py     serves Prometheus metrics on a separate port

log_export.py      exports the logs of this node's containers and daemon
audit_export.py    exports the audit log, from the leader only
container_log.py   reads a container's log from the last exported position (log_position_store.py, log_lines.py)
log_shipper.py     batches the log lines of all containers
delivery.py        retries a batch until the target accepts it
log_targets.py     Elasticsearch, Loki and OTLP targets; syslog.py: syslog; log_formats.py, protobuf.py: encodings
http_target.py     sends authenticated HTTP requests; response_classification.py: classifies their responses

trace_export.py    sends spans (spans.py) in the Jaeger and OTLP formats (trace_formats.py)
tracer.py          creates spans for API requests; container_spans.py: for the containers that they start
"""
