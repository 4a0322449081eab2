"""Tests that Debian's Prometheus discovers a cluster and its apps, that all panels have data, and that alerts are
delivered.
"""

import json
import math
from pathlib import Path
from typing import Any

import httpx2
import pytest

from hivemind.manual.site import site
from tests.support.addresses import free_addresses, refusing_server
from tests.support.cluster import Cluster
from tests.support.constant_requests import Requests
from tests.support.images import BUSYBOX_IMAGE
from tests.support.leaders import leader, wait_all_voting
from tests.support.prometheus import alertmanager, prometheus
from tests.support.smtp_server import SmtpServer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.prometheus, pytest.mark.haproxy]

_SERVER = "mkdir /www; echo 'orders_total 7' > /www/metrics; exec httpd -f -p 8080 -h /www"
_APP = {
    "name": "web",
    "image": BUSYBOX_IMAGE,
    "command": ["sh", "-c", _SERVER],
    "replicas": 2,
    "ports": [{"container_port": 8080}],
    "labels": {"prometheus.io/scrape": "true"},
}
_VALUES = {"$__rate_interval": "10s", "$namespace": "default", "$app": "web"}


def _make_prometheus_config(cluster: Cluster, folder: Path) -> dict[str, Any]:
    """Prometheus' configuration from the manual, with shorter intervals."""
    done = cluster.cli(1, "api-key", "create", "prometheus", "--role", "viewer", "-o", "json")
    assert done.returncode == 0, done.stderr
    key, rules = folder / "key", folder / "rules.yaml"
    key.write_text(json.loads(done.stdout)["key"])
    with cluster.client(3) as client:
        rules.write_text(client.get("/docs/prometheus-rules.yaml").text)
    # Prometheus 2.42 sends no type automatically to `http_sd_configs`.
    login = {"authorization": {"type": "Bearer", "credentials_file": str(key)}}
    urls = [f"{node.url}/api/metrics/targets" for node in cluster.nodes]
    discovery = [{"url": url, "refresh_interval": "1s", **login} for url in urls]
    return {
        "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
        "scrape_configs": [{"job_name": "hivemind", "http_sd_configs": discovery, **login}],
        "rule_files": [str(rules)],
    }


def _get_first_value(client: httpx2.Client, query: str) -> float:
    """The first value that is a number; NaN if there is none."""
    for variable, value in _VALUES.items():
        query = query.replace(variable, value)
    answer = client.get("/api/v1/query", params={"query": query}).json()
    assert answer["status"] == "success", (query, answer)
    values = (float(series["value"][1]) for series in answer["data"]["result"])
    return next((value for value in values if not math.isnan(value)), math.nan)


def test_prometheus_discovers_all_targets_and_rules(docker_host: str, tmp_path: Path) -> None:
    (address,) = free_addresses(1, (9090, 9093))
    options = ["--preset", "local"]
    with (
        Cluster(data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host, options=options) as cluster,
        prometheus(tmp_path / "prometheus", address, _make_prometheus_config(cluster, tmp_path)) as metrics,
    ):
        node = cluster.nodes[0].address
        with cluster.client(1, timeout_s=60) as client:
            deployed = client.post("/api/deploy", json={**_APP, "routes": [{"domain": node, "tls": "off"}]})
            assert deployed.status_code < 300, deployed.text

        def up() -> dict[str, str]:
            targets = metrics.get("/api/v1/targets").json()["data"]["activeTargets"]
            return {each["labels"]["instance"]: f"{each['health']} {each['lastError']}".strip() for each in targets}

        wait_until(lambda: list(up().values()) == ["up"] * 5, 120, lambda: str(up()), poll_s=0.5)
        assert {node.name for node in cluster.nodes} < set(up())
        # A scrape that takes too long leaves a gap.
        orders = 'sum(orders_total{job="web", namespace="default"})'
        wait_until(lambda: _get_first_value(metrics, orders) == 14, 60, "the app's own metrics", poll_s=0.5)

        boards = [json.loads(site()[f"/docs/grafana-{name}.json"].body) for name in ("cluster", "app")]
        waiting = [target["expr"] for board in boards for panel in board["panels"] for target in panel["targets"]]

        def all_have_data() -> bool:
            waiting[:] = [query for query in waiting if math.isnan(_get_first_value(metrics, query))]
            return not waiting

        with Requests(f"http://{node}/metrics"):
            wait_until(all_have_data, 120, lambda: f"no data for {waiting}", poll_s=0.5)
        groups = metrics.get("/api/v1/rules").json()["data"]["groups"]
        rules = [rule for group in groups for rule in group["rules"]]
        assert rules
        assert {rule["health"] for rule in rules} == {"ok"}, rules


def test_alerts_reach_their_receivers_when_the_leader_is_lost(tmp_path: Path) -> None:
    (address,) = free_addresses(1, (9093,))
    with (
        Cluster(data_dir=tmp_path / "cluster", options=["--preset", "local"]) as cluster,
        alertmanager(tmp_path / "alertmanager", address) as manager,
        SmtpServer(login="") as mail,
        refusing_server() as nothing,
    ):
        wait_all_voting(cluster)
        lost = leader(cluster)
        other = next(node.number for node in cluster.nodes if node is not lost)
        target = {"to": ["ops@example.com"], "from": "hivemind@example.com", "tls": "off"}
        receivers = (
            {"name": "manager", "alertmanager": {"url": f"http://{address}:9093"}},
            {"name": "mail", "email": {**target, "server": f"127.0.0.1:{mail.port}"}},
            {"name": "gone", "webhook": {"url": f"http://{nothing}"}},
        )
        with cluster.client(other) as client:
            for receiver in receivers:
                created = client.post("/api/alert-receivers", json=receiver)
                assert created.status_code == 201, created.text
        tested = cluster.cli(other, "alert", "test", "mail")
        assert (tested.returncode, len(mail.messages)) == (0, 1), tested.stderr
        assert cluster.cli(other, "alert", "test", "gone").returncode == 1

        def names() -> list[str]:
            return [alert["labels"]["resource"] for alert in manager.get("/api/v2/alerts").json()]

        about = f"node/{lost.name}"

        def mails() -> list[str]:
            """Only about the lost node: a busy machine may cause other alerts."""
            texts = [str(message.get_content()) for message in mail.messages]
            return [text for text in texts if about in text]

        lost.kill9()
        wait_until(lambda: about in names() and len(mails()) == 1, 60, "the alert", poll_s=0.2)

        def is_reported() -> bool:
            with cluster.client(other) as client:
                nodes = client.get("/api/observability").json()["data"]["nodes"]
            return any(each["name"] == "alerts" and "gone: " in each["message"] for each in nodes)

        wait_until(is_reported, 30, "the receiver without an answer", poll_s=0.2)
        lost.start()
        wait_until(lambda: about not in names() and len(mails()) == 2, 60, "its end", poll_s=0.2)
        assert "RESOLVED" in mails()[1]
