"""A valid compose project and valid manifests, with their types, which the OpenAPI document leaves open."""

from typing import Any

from api.formats.compose.model import ComposeProject, ComposeService
from api.formats.kubernetes import objects as kubernetes
from tests.sweep.fields import Path
from tests.sweep.samples import SERVER
from tests.sweep.sealed_host import IMAGE

_SPECS = {
    "Deployment": kubernetes.Workload,
    "CronJob": kubernetes.CronJobSettings,
    "Service": kubernetes.ServiceSettings,
    "Ingress": kubernetes.IngressSettings,
    "NetworkPolicy": kubernetes.NetworkPolicySettings,
    "PersistentVolumeClaim": kubernetes.ClaimSettings,
    "PersistentVolume": kubernetes.PersistentVolumeSettings,
    "PodDisruptionBudget": kubernetes.DisruptionBudgetSpec,
    "HorizontalPodAutoscaler": kubernetes.AutoscalerSpec,
}


def compose_project(name: str, port: int) -> dict[str, Any]:
    labels = {
        "traefik.http.routers.web.rule": f"Host(`{name}.test`) && PathPrefix(`/x`)",
        "traefik.http.services.web.loadbalancer.server.port": "80",
    }
    web = {
        "image": IMAGE,
        "command": SERVER,
        "pull_policy": "never",
        "labels": labels,
        "expose": ["81"],
        "ports": [{"target": 80, "published": str(port)}],
        "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
        "healthcheck": {"test": ["CMD", "true"], "interval": "1s"},
        "secrets": [{"source": "key", "uid": "0", "gid": "0", "mode": "0400"}],
        "configs": [{"source": "page"}],
        "networks": {"back": {"aliases": ["www"]}},
        "extra_hosts": ["db.test=127.0.0.1"],
        "tmpfs": ["/tmp:size=1M"],
        "restart": "on-failure:3",
        "logging": {"driver": "json-file", "options": {"max-size": "1M", "max-file": "2"}},
        "deploy": {"placement": {"constraints": ["node.labels.disk != hdd"]}},
    }
    contents = {"secrets": {"key": {"content": "a key"}}, "configs": {"page": {"content": "a page"}}}
    return {"services": {"web": web}, "volumes": {"data": {}}, "networks": {"back": {}}, **contents}


def compose_types(at: Path) -> dict[Path, Any]:
    """The types in `compose_project`, which is `at` this path of a body."""
    return {at: ComposeProject, (*at, "services", "web"): ComposeService}


def manifests(name: str, port: int) -> list[dict[str, Any]]:
    labels = {"app": name}
    selector = {"matchLabels": labels}
    container = {
        "name": "main",
        "image": IMAGE,
        "imagePullPolicy": "Never",
        "command": SERVER,
        "ports": [{"containerPort": 80}],
        "env": [{"name": "A", "value": "b"}],
        "envFrom": [{"configMapRef": {"name": name}}, {"secretRef": {"name": name}}],
        "resources": {"requests": {"cpu": "1m", "memory": "8Mi"}, "limits": {"cpu": "1", "memory": "64Mi"}},
        "readinessProbe": {"httpGet": {"port": 80, "httpHeaders": [{"name": "Host", "value": "shop.test"}]}},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}
    once = {"restartPolicy": "Never", "containers": [{"name": "main", "image": IMAGE, "command": ["true"]}]}
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
    cpu = {"name": "cpu", "target": {"averageUtilization": 60}}
    specs = {
        "Deployment": {"selector": selector, "template": {"metadata": {"labels": labels}, "spec": pod}},
        "CronJob": {"schedule": "0 3 * * *", "jobTemplate": {"spec": {"template": {"spec": once}}}},
        "Service": {"type": "NodePort", "selector": labels, "ports": [{"port": 80, "nodePort": port}]},
        "Ingress": {"rules": [{"host": f"{name}.test", "http": {"paths": [path]}}]},
        "NetworkPolicy": {"podSelector": selector, "ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}]},
        "PersistentVolumeClaim": {"resources": {"requests": {"storage": "1Mi"}}},
        "PersistentVolume": {"storageClassName": "slow", "hostPath": {"path": "/tmp/x"}},
        "PodDisruptionBudget": {"selector": selector, "minAvailable": 1},
        "HorizontalPodAutoscaler": {"scaleTargetRef": {"name": name}, "maxReplicas": 1, "metrics": [{"resource": cpu}]},
    }
    objects = [
        *({"kind": kind, "spec": spec} for kind, spec in specs.items()),
        {"kind": "ConfigMap", "data": {"PAGE": "a page"}},
        {"kind": "Secret", "data": {"KEY": "a2V5"}},
    ]
    objects[1]["metadata"] = {"name": f"{name}-job"}
    objects[3]["apiVersion"] = "networking.k8s.io/v1"
    return [{"apiVersion": "v1", "metadata": {"name": name}, **each} for each in objects]


def manifest_types(at: Path) -> dict[Path, Any]:
    """The types in `manifests`, which are `at` this path of a body."""
    return {(*at, i, "spec"): kind for i, kind in enumerate(_SPECS.values())}
