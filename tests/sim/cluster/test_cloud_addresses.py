"""Tests the failover of a reserved IP address at a fake DigitalOcean, whose droplets have the nodes' addresses."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx2
import pytest

from runtime.ssrf_protection import UserUrlGuard
from tests.hivemind.cloud.addresses.accounts import ADDRESS, FOREIGN_MACHINE, SECOND, DigitalOceanAccount
from tests.hivemind.cloud.servers import URL
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_an_address_survives_the_failure_drain_and_leave_of_its_holder(
    simulate: Callable[..., SimulatedCluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    account = DigitalOceanAccount()
    monkeypatch.setattr(
        UserUrlGuard, "client", lambda *_, **__: httpx2.AsyncClient(transport=httpx2.MockTransport(account))
    )
    cluster = simulate(nodes=3)
    wait_all_voting(cluster)
    for node in cluster.nodes:
        account.machines[node.number].public = node.address
    first, asked = leader(cluster), followers(cluster)[0]

    def ask(*arguments: str) -> Any:
        done = cluster.cli(asked.number, *arguments, "-o", "json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def wait_moved(former: int) -> int:
        def find() -> int | None:
            number = account.holders[ADDRESS]
            return number if number != former and show()["holders"] == [cluster.node(number).name] else None

        return wait_until(find, 60, "another node holds the address")

    def show() -> Any:
        return ask("address", "info", ADDRESS)

    provider = {"name": "do", "provider_type": "digitalocean", "region": "fra1", "secret": "token", "endpoint": URL}
    (tmp_path / "token").write_text("secret")
    (tmp_path / "provider.json").write_text(json.dumps(provider))
    ask("secret", "create", "token", str(tmp_path / "token"))
    ask("cloud-provider", "create", "-f", str(tmp_path / "provider.json"))

    account.holders |= {ADDRESS: first.number, SECOND: FOREIGN_MACHINE}
    for address, reason in ((SECOND, "is assigned to m9"), ("203.0.113.99", "has no reserved IP")):
        assert reason in cluster.cli(asked.number, "address", "create", address, "--provider", "do").stderr
    assert first.name in ask("address", "create", ADDRESS, "--provider", "do")["message"]
    assert (show()["message"], account.orders) == ("", [])

    first.kill9()
    second = cluster.node(wait_moved(first.number))
    first.start()
    wait_all_voting(cluster)
    assert account.holders[ADDRESS] == second.number

    account.outage = httpx2.Response(401, json={"id": "unauthorized", "message": "Unable to authenticate you."})
    ask("node", "drain", second.name)
    wait_until(lambda: "Unable to authenticate" in show()["message"], 60, "the address shows why it stays")
    (remaining,) = ask("node", "info", second.name)["drain"]["remaining"]
    assert (remaining["id"], remaining["blocked"]) == (ADDRESS, True)
    account.outage = None
    third = cluster.node(wait_moved(second.number))
    wait_until(lambda: not ask("alert", "ls"), 60, "the alert is resolved")
    ask("node", "activate", second.name)

    asked = second
    assert cluster.cli(third.number, "leave", "--yes").returncode == 0
    third.wait(120)
    assert account.holders[ADDRESS] != third.number, "the daemon has waited for the move"
    last = wait_moved(third.number)
    ask("address", "rm", ADDRESS)
    assert (account.holders[ADDRESS], len(account.orders)) == (last, 3)
