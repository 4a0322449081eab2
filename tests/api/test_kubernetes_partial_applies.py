"""Tests that apps keep the settings from Services and other objects of previously applied manifests."""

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


def parse_documents(text: str) -> list[Any]:
    return list(yaml.safe_load_all(text))


def apply_to_existing(text: str, earlier: AppSpec | None = None) -> AppSpec:
    """The app after `text` was applied to a namespace with `earlier`."""
    found = translate_manifests(parse_documents(text), "default", earlier={} if earlier is None else {"web": earlier})
    assert found.notes == ()
    return found.apps["web"]


def test_an_app_update_keeps_the_settings_from_other_objects() -> None:
    before = apply_to_existing(f"{WEB}---{AROUND_WEB}")
    assert [(port.service, port.service_port, port.host_port) for port in before.ports] == [("front", 80, 30080)]
    assert ([route.domain for route in before.routes], before.min_available) == (["a.example"], 1)
    assert apply_to_existing(WEB, before) == before
    moved = apply_to_existing(WEB.replace("8080", "9090"), before)
    assert [(port.container_port, port.service_port, port.host_port) for port in moved.ports] == [(9090, 80, 30080)]
    assert [route.port for route in moved.routes] == [9090]


def test_objects_related_to_an_app_may_be_applied_one_by_one() -> None:
    app = apply_to_existing(WEB)
    for text in AROUND_WEB.split("---"):
        app = apply_to_existing(text, app)
    assert app == apply_to_existing(f"{WEB}---{AROUND_WEB}")


def test_a_changed_service_replaces_the_earlier_one() -> None:
    before = apply_to_existing(f"{WEB}---{AROUND_WEB}")
    service = AROUND_WEB.partition("---")[0].replace("port: 80,", "port: 81,").replace(", nodePort: 30080", "")
    after = apply_to_existing(service.replace("NodePort", "ClusterIP"), before)
    assert [(port.service, port.service_port, port.host_port) for port in after.ports] == [("front", 81, None)]


def test_other_apps_are_left_alone() -> None:
    before = apply_to_existing(f"{WEB}---{AROUND_WEB}")
    other = WEB.replace("web", "other")
    assert translate_manifests(parse_documents(other), "default", earlier={"web": before}).apps.keys() == {"other"}


def test_deleting_an_object_removes_its_settings_from_the_app() -> None:
    alone = apply_to_existing(WEB)
    assert (
        drop_settings_from_manifests(apply_to_existing(f"{WEB}---{AROUND_WEB}"), parse_documents(AROUND_WEB)) == alone
    )
    assert drop_settings_from_manifests(alone, parse_documents(AROUND_WEB)) == alone
