"""Prometheus service discovery for the cluster's nodes and for the replicas of labelled apps. Does no I/O.

An app opts in with labels that match the common Kubernetes annotations: ``prometheus.io/scrape: "true"`` and, to
override the defaults, ``prometheus.io/port`` and ``prometheus.io/path``.

Replicas are scraped through their node's API, so each is a separate target regardless of its network.
"""

import re
from collections.abc import Iterator

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.sizes_and_durations import is_unsigned_integer
from consensus.model.task import TaskState
from consensus.store.state import State

SCRAPE, PORT, PATH = "prometheus.io/scrape", "prometheus.io/port", "prometheus.io/path"


class Target(Struct, frozen=True):
    """A target for Prometheus' HTTP service discovery.

    Attributes:
        targets: the target's address, ``HOST:PORT``.
        labels: the labels for its metrics. Labels that begin with two underscores are for relabelling.
    """

    targets: list[str]
    labels: dict[str, str]


def find_targets(state: State, scheme: str) -> Iterator[Target]:
    """Yield the targets that Prometheus should scrape. `scheme` is the URL scheme of the nodes' API."""
    nodes = [node for node in state.nodes.values() if node.status is not NodeStatus.LEFT]
    for node in sorted(nodes, key=lambda node: node.id):
        yield _make_target(node, scheme, "/api/metrics", {"job": "hivemind", "instance": node.id})
    for name in sorted(state.apps):
        if not wants_scraping(state.apps[name].spec):
            continue
        for task in state.list_app_tasks(name):
            node_id = task.node_id
            if node_id is None or node_id not in state.nodes or task.status.state is not TaskState.RUNNING:
                continue
            spec = state.resolve_task_spec(task)
            own = {"job": strip_namespace(name), "instance": task.id, "namespace": spec.namespace, "node": node_id}
            given = {f"__meta_hivemind_label_{_sanitise_label_name(key)}": value for key, value in spec.labels.items()}
            yield _make_target(state.nodes[node_id], scheme, f"/api/containers/{task.id}/metrics", {**own, **given})


def wants_scraping(spec: AppSpec) -> bool:
    return spec.labels.get(SCRAPE, "").lower() == "true"


def get_metrics_port_and_path(spec: AppSpec) -> tuple[int, str]:
    """Return the port and path of a replica's metrics. Raises ValueError if either is missing or invalid."""
    ports = [port.container_port for port in spec.ports]
    text = spec.labels.get(PORT) or (str(ports[0]) if ports else "")
    if not is_unsigned_integer(text) or not 0 < int(text) < 65536:
        raise ValueError(f"label {PORT}: expected a port of the container, got {text or 'none'}")
    path = spec.labels.get(PATH) or "/metrics"
    if not re.fullmatch(r"/[!-~]*", path):
        raise ValueError(f"label {PATH}: expected a path such as /metrics, got {path!r}")
    return int(text), path


def _make_target(node: Node, scheme: str, path: str, labels: dict[str, str]) -> Target:
    address = node.facts.address
    host = f"[{address}]" if ":" in address else address
    return Target([f"{host}:{node.facts.api_port}"], {**labels, "__scheme__": scheme, "__metrics_path__": path})


def _sanitise_label_name(key: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]", "_", key)
