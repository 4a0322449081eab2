groups:
  - name: hivemind
    rules:
      - alert: HivemindHasNoLeader
        expr: sum(hivemind_raft_is_leader) < 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader and accepts no changes. Containers go on.
      - alert: HivemindNodeIsDown
        expr: up{job="hivemind"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} does not respond.
      - alert: HivemindCommitsSlowly
        expr: histogram_quantile(0.99, sum by (le) (rate(hivemind_raft_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One change in a hundred takes {{ $value | humanizeDuration }}. Disks or nodes are overloaded.
      - alert: HivemindFollowerLags
        expr: max by (node) (hivemind_raft_follower_lag_entries) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} lacks {{ $value }} entries of the cluster's log.
      - alert: HivemindDiskIsFilling
        expr: |
          hivemind_node_disk_used_bytes / hivemind_node_disk_bytes > 0.8
          and predict_linear(hivemind_node_disk_used_bytes[6h], 24 * 3600) > hivemind_node_disk_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The disk of node {{ $labels.instance }} is full within a day.
      - alert: HivemindCannotPlaceContainers
        expr: max(hivemind_scheduler_unplaceable_count) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} containers fit on no node."
      - alert: HivemindExportFails
        expr: hivemind_export_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} cannot send {{ $labels.export }}. `hivemind observability status` says why.
  - name: hivemind-apps
    rules:
      - alert: HivemindAppMetricsMissing
        expr: up{namespace!="", node!=""} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.instance }} of app {{ $labels.job }} does not serve its metrics.
