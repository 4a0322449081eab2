"""Tests cloud machines on EC2, simulated by moto. The request goes to a follower, and the leader calls the provider."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx2

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.conformance.cases import by_heading
from tests.conformance.shapes import Allowed, differences
from tests.hivemind.cloud.ec2 import ec2
from tests.hivemind.cloud.servers import Server, served
from tests.hivemind.cloud.test_hetzner import Servers
from tests.hivemind.cloud.test_prices import make_aws_offer
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until


def test_a_machine_is_created_listed_and_deleted(tmp_path: Path) -> None:
    options = ("--allowed-targets", "127.0.0.0/8")
    with (
        ec2(tmp_path) as moto,
        served(_with_prices(moto), "127.0.0.1") as url,
        Cluster(nodes=2, data_dir=tmp_path / "cluster", options=options) as cluster,
    ):
        _follow(cluster, tmp_path, url)
        _run_manual_page(cluster, tmp_path)


def _with_prices(moto: str) -> Server:
    """moto does not have the price list."""

    def answer(request: httpx2.Request, match: Any) -> Any:
        if "x-amz-target" in request.headers:
            return {"PriceList": [make_aws_offer("t3.micro", "0.0104000000")]}
        headers = {name: request.headers[name] for name in ("authorization", "content-type")}
        return httpx2.post(moto, content=request.content, headers=headers, timeout=30.0, trust_env=False)

    return Server({"POST /": answer})


def _follow(cluster: Cluster, folder: Path, endpoint: str) -> None:
    hivemind = command_line(cluster, 2)

    def ask(*arguments: str) -> Any:
        done = hivemind(*arguments, "-o", "json")
        assert done.exit_code == 0, done.stderr
        return json.loads(done.stdout)

    key = folder / "key"
    key.write_text("AKIAIOSFODNN7EXAMPLE:secret")
    ask("secret", "create", "aws-key", str(key))
    provider = {"name": "aws", "provider_type": "aws", "region": "us-west-2", "endpoint": endpoint}
    file = folder / "aws.json"
    file.write_text(json.dumps(provider))
    refused = hivemind("cloud-provider", "create", "-f", str(file))
    assert "the nodes of this cluster are not cloud machines" in refused.stderr, "the role of a loopback address"
    file.write_text(json.dumps({**provider, "secret": "aws-key"}))
    ask("cloud-provider", "create", "-f", str(file))

    operation = by_heading()["Create Cloud Instance"]
    assert operation.request is not None
    with cluster.client(2) as client:
        unreachable = client.post("/api/cloud/instances", json=operation.request)
        assert unreachable.status_code == 409
        assert "new machines cannot reach this cluster: the addresses of its nodes are 127." in unreachable.text
        body = {**operation.request, "join": False}
        answer = client.post("/api/cloud/instances", json=body)
    assert answer.status_code == 201, answer.text
    made = answer.json()["data"]
    assert list(differences(operation.response, made, Allowed())) == []
    assert made["state"] == "pending"

    wrong = hivemind("cloud", "create", "other", "--provider", "aws", "--type", "t3.micro", "--no-join", "--image", "x")
    assert wrong.exit_code == ExitCode.CONFLICT
    assert "AWS: InvalidAMIID" in wrong.stderr
    (found,) = ask("cloud", "ls")
    assert (found["id"], found["state"], found["tags"]) == (made["id"], "running", operation.request["tags"])
    assert list(differences(operation.response, found, Allowed())) == []
    assert hivemind("cloud-provider", "delete", "aws").exit_code == ExitCode.CONFLICT
    _use_pool(ask)
    ask("cloud", "stop", "web-server")
    assert ask("cloud", "info", "web-server")["state"] == "stopped"
    ask("cloud", "delete", "web-server")
    wait_until(lambda: ask("cloud", "ls") == [], 60.0, "the machine is gone")
    ask("cloud-provider", "delete", "aws")


def _run_manual_page(cluster: Cluster, folder: Path) -> None:
    """The page of the manual, with a server like Hetzner's."""
    with served(Servers(), "127.0.0.1") as url:
        words = {
            "provider_type: hetzner": f"provider_type: hetzner\nendpoint: {url}",
            "ssh_keys: [ann]": "ssh_keys: [My key]",
            "web-1 --provider hetzner --type TYPE": "web-1 --provider hetzner --type cx11 --no-join",
            "--type TYPE": "--type cx11",
            "--monthly-cost-limit 50": "--monthly-cost-limit 5000",
            "node-3": cluster.node(2).name,
        }
        Reader(cluster, folder, words).follow(*pages(["cloud"]))


def _use_pool(ask: Callable[..., Any]) -> None:
    """The nodes have loopback addresses, so the pool cannot have the machine that it needs, and says so."""
    (offered,) = (each for each in ask("cloud", "types", "aws") if each["name"] == "t3.micro")
    assert (offered["hourly_price"], offered["currency"]) == (0.0104, "USD")
    bounds = ("--min", "1", "--max", "3", "--monthly-cost-limit", "20")
    ask("pool", "create", "workers", "--provider", "aws", "--type", "t3.micro", *bounds, "--label", "tier=batch")

    def message() -> str:
        (pool,) = ask("pool", "ls")
        return str(pool["message"])

    wait_until(lambda: "new machines cannot reach this cluster" in message(), 60.0, "the pool gives the reason")
    wait_until(lambda: [alert["id"] for alert in ask("alert", "ls")] == ["node-pool.workers"], 60.0, "its alert")
    ask("pool", "update", "workers", "--min", "0")
    changed = ask("pool", "info", "workers")
    assert (changed["min"], changed["max"], changed["labels"]) == (0, 3, {"tier": "batch"})
    assert (changed["monthly_cost"], changed["currency"]) == (0.0, "USD")
    wait_until(lambda: not ask("alert", "ls"), 60.0, "the pool has what it needs")
    ask("pool", "rm", "workers")
    assert ask("pool", "ls") == []
