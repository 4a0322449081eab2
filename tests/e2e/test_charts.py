"""Tests the lifecycle of a Helm chart with hooks, a network policy and an Ingress, on real engines."""

from pathlib import Path

import httpx2
import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reach_table import containers_by_app, execute
from tests.support.cli import command_line
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy]

VALUES = "{page: one, broken: false}"
APPS = """
{{- range $name, $tier := dict "web" "front" "job" "back" "other" "" }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata: {labels: {app: {{ $name }}{{ with $tier }}, tier: {{ . }}{{ end }}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers: [{name: main, image: "busybox:local", command: [httpd, -f, -h, /etc]}]
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: main
          image: busybox:local
          command: [sh, -c, "{{ if .Values.broken }}exit 1{{ else }}httpd -f -p 80 -h /data{{ end }}"]
          env: [{name: PAGE, value: {{ .Values.page }}}]
          ports: [{containerPort: 80}]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 80}]}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: shop.example.com
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
    - from:
        - podSelector:
            matchExpressions:
              - {key: tier, operator: Exists}
              - {key: tier, operator: NotIn, values: [back]}
"""
HOOKS = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {helm.sh/hook: pre-install, helm.sh/hook-weight: "-5"}}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
{{- range $event := list "pre-install" "post-install" "pre-upgrade" "pre-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $event }}
  annotations: {helm.sh/hook: {{ $event }}, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: busybox:local
          command: [sh, -c, "echo {{ $event }} {{ $.Values.page }} >> /data/events"]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
{{- end }}
---
apiVersion: v1
kind: Pod
metadata: {name: check, annotations: {helm.sh/hook: test}, labels: {tier: test}}
spec:
  restartPolicy: Never
  containers: [{name: main, image: "busybox:local", command: [wget, -q, -O, "-", "http://db/events"]}]
"""


def test_a_chart_with_hooks_and_a_network_policy_is_installed(cluster: LabCluster, tmp_path: Path) -> None:
    chart = tmp_path / "shop"
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    (chart / "values.yaml").write_text(VALUES)
    (chart / "templates/apps.yaml").write_text(APPS)
    (chart / "templates/hooks.yaml").write_text(HOOKS)

    def run(*arguments: str, exit_code: int = 0) -> str:
        done = command_line(cluster, 2)("helm", *arguments, "-n", "shop")
        assert done.exit_code == exit_code, done.output
        return done.output

    run("install", "shop", str(chart))
    containers = containers_by_app(cluster)

    def reaches(app: str) -> bool:
        return "install" in execute(cluster, containers[f"shop/{app}"], "timeout 2 wget -q -O - http://db/events")

    wait_until(lambda: [reaches(app) for app in ("web", "job", "other")] == [True, False, False], 60, "the policy")

    def answer(address: str) -> str:
        try:
            url, headers = f"http://{address}/hostname", {"host": "shop.example.com"}
            return httpx2.get(url, headers=headers, trust_env=False).text.strip()
        except httpx2.TransportError:
            return ""

    hostname = containers["shop/web"]["engine_id"][:12]
    wait_until(lambda: {answer(node.address) for node in cluster.nodes} == {hostname}, 60, "answers to the domain")

    run("upgrade", "shop", str(chart), "--set", "page=two")
    undone = run("upgrade", "shop", str(chart), "--set", "page=three,broken=true", "--atomic", exit_code=1)
    assert "release 'shop' was rolled back to revision 2" in undone
    run("rollback", "shop", "1")
    assert cluster.get(1, "/apps/db", namespace="shop", consistent="true")["env"] == {"PAGE": "one"}
    events = [text for line in run("test", "shop", "--logs").splitlines() if (text := line.partition(" | ")[2])]
    assert events == [
        "pre-install one",
        "post-install one",
        "pre-upgrade two",
        "pre-upgrade three",
        "pre-rollback two",
        "pre-rollback one",
    ]
    run("uninstall", "shop")
    for app in ("web", "job", "other", "db"):
        cluster.wait_no_containers(f"shop/{app}")
    assert cluster.get(1, "/security/network-policies", consistent="true")["policies"] == []
