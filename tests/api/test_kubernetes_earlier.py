"""Apps keep what Services and other objects of earlier manifests gave them."""

from __future__ import annotations

from typing import Any

import yaml

from api.formats.kubernetes.manifests import translate_manifests
from api.formats.kubernetes.previous_manifests import drop_settings_from_manifests
from consensus.model.app_spec import AppSpec

WEB = """
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: nginx, ports: [{name: http, containerPort: 8080}]}]}
"""
AROUND_WEB = """
kind: Service
metadata: {name: front}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, targetPort: http, nodePort: 30080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - {host: a.example, http: {paths: [{path: /, backend: {service: {name: front, port: {number: 80}}}}]}}
---
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec: {scaleTargetRef: {name: web}, maxReplicas: 3, targetCPUUtilizationPercentage: 50}
---
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
"""


def documents(text: str) -> list[Any]:
    return list(yaml.safe_load_all(text))


def applied(text: str, earlier: AppSpec | None = None) -> AppSpec:
    """The app after `text` was applied to a namespace with `earlier`."""
    found = translate_manifests(documents(text), "default", earlier={} if earlier is None else {"web": earlier})
    assert found.notes == ()
    return found.apps["web"]


def test_an_app_update_keeps_the_settings_from_other_objects() -> None:
    before = applied(f"{WEB}---{AROUND_WEB}")
    assert [(port.service, port.service_port, port.host_port) for port in before.ports] == [("front", 80, 30080)]
    assert ([route.domain for route in before.routes], before.min_available) == (["a.example"], 1)
    assert applied(WEB, before) == before
    moved = applied(WEB.replace("8080", "9090"), before)
    assert [(port.container_port, port.service_port, port.host_port) for port in moved.ports] == [(9090, 80, 30080)]
    assert [route.port for route in moved.routes] == [9090]


def test_objects_related_to_an_app_may_be_applied_one_by_one() -> None:
    app = applied(WEB)
    for text in AROUND_WEB.split("---"):
        app = applied(text, app)
    assert app == applied(f"{WEB}---{AROUND_WEB}")


def test_a_changed_service_replaces_the_earlier_one() -> None:
    before = applied(f"{WEB}---{AROUND_WEB}")
    service = AROUND_WEB.partition("---")[0].replace("port: 80,", "port: 81,").replace(", nodePort: 30080", "")
    after = applied(service.replace("NodePort", "ClusterIP"), before)
    assert [(port.service, port.service_port, port.host_port) for port in after.ports] == [("front", 81, None)]


def test_other_apps_are_left_alone() -> None:
    before = applied(f"{WEB}---{AROUND_WEB}")
    other = WEB.replace("web", "other")
    assert translate_manifests(documents(other), "default", earlier={"web": before}).apps.keys() == {"other"}


def test_deleting_an_object_removes_its_settings_from_the_app() -> None:
    alone = applied(WEB)
    assert drop_settings_from_manifests(applied(f"{WEB}---{AROUND_WEB}"), documents(AROUND_WEB)) == alone
    assert drop_settings_from_manifests(alone, documents(AROUND_WEB)) == alone
