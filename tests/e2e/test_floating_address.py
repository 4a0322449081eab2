"""Tests access through a floating address while machines lose power, are drained or are partitioned.

`-s` shows the figures. A gap ends with the first request after which all are answered within a second.
"""

import os
import re
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from statistics import median

import httpx2
import pytest

from tests.e2e.copied_databases import why_no_databases
from tests.e2e.floating_site import DOMAIN, WAIT_S, Client, FloatingSite, fetch, open_floating_site
from tests.e2e.path_table import echoing, gets_echo
from tests.e2e.probing import network_of
from tests.support.leaders import leader
from tests.support.program_images import POSTGRES_IMAGE, postgres_archive
from tests.support.waiting import wait_until

ROUNDS = int(os.environ.get("HIVEMIND_ADDRESS_ROUNDS", "4"))
PORT, PORT_AT_ADDRESS, PORT_OF_IPV4, ECHO_PORT = 8080, 8081, 8082, 7000
ROUTES = [{"domain": DOMAIN, "tls": "off", "port": 80}]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.haproxy,
    pytest.mark.keepalived,
    pytest.mark.timeout(600 + 120 * ROUNDS),
]


def deploy_everywhere(site: FloatingSite, name: str, **fields: object) -> None:
    """Run a replica on each node, so that every holder takes one with it."""
    command = ["sh", "-c", "trap exit TERM; httpd -f -p 80 -h /etc & wait"]
    site.call(
        "POST", "/deploy", {"name": name, "image": "busybox:local", "mode": "global", "command": command, **fields}
    )
    site.cluster.wait_running(site.door, name, len(site.cluster.nodes))


def wait_all_reached(site: FloatingSite) -> None:
    """Wait until each node leads its domain and its port to all replicas."""
    nodes = site.cluster.nodes

    def are_reached() -> bool:
        places = [(node.address, port) for node in nodes for port in (80, PORT)]
        return all(len({fetch(*place, timeout_s=1) for _ in range(2 * len(nodes))}) == len(nodes) for place in places)

    wait_until(are_reached, WAIT_S, "all replicas through all nodes", poll_s=0.5, errors=(OSError,))


@contextmanager
def open_shop(folder: Path, hosts: int) -> Iterator[tuple[FloatingSite, dict[str, Client]]]:
    with open_floating_site(folder, hosts=hosts) as site, ExitStack() as stack:
        deploy_everywhere(site, "web", ports=[{"container_port": 80, "host_port": PORT}], routes=ROUTES)
        site.create_address(site.address4)
        wait_all_reached(site)
        site.wait_holder()
        clients = {"domain": Client(site.address4, 80), "port": Client(site.address4, PORT)}
        for client in clients.values():
            stack.enter_context(client)
        measure_downtime(clients, time.monotonic())
        yield site, clients


def measure_downtime(clients: dict[str, Client], since_s: float) -> dict[str, float]:
    return {name: round(client.wait_steady(since_s), 1) for name, client in clients.items()}


def print_timing_summary(what: str, times_s: list[float]) -> None:
    print(f"{what}: median {median(times_s):.1f} s, at most {max(times_s):.1f} s, of {len(times_s)}", flush=True)


@pytest.mark.parametrize(
    ("hosts", "rounds"), [(2, 1), *(pytest.param(hosts, ROUNDS, marks=pytest.mark.soak) for hosts in (2, 3))]
)
@pytest.mark.guarantee
def test_the_address_fails_over_when_the_holder_loses_power(tmp_path: Path, hosts: int, rounds: int) -> None:
    """Every other time, the holder leads. Of two nodes, the survivor then has no quorum."""
    with open_shop(tmp_path, hosts) as (site, clients):
        gaps_s = []
        for round_ in range(rounds):
            holder = site.wait_holder()
            node = site.cluster.node(holder)
            if hosts > 2 and (leader(site.cluster) is node) != (round_ % 2 == 0):
                site.call("POST", "/cluster/transfer-leader", {} if round_ % 2 else {"node": node.name})
            role = "leader" if leader(site.cluster) is node else "follower"
            since_s = time.monotonic()
            site.cut_power(holder)
            gaps = measure_downtime(clients, since_s)
            print(f"power cut of host {holder}, the {role}: {gaps}", flush=True)
            gaps_s.append(max(gaps.values()))
            heir, since_s = site.wait_holder(but=holder), time.monotonic()
            site.power_on(holder)
            wait_all_reached(site)
            measure_downtime(clients, time.monotonic())
            assert site.list_holders() == [heir], "a node that returns takes nothing back"
            assert [client.list_errors(since_s) for client in clients.values()] == [[], []]
        print_timing_summary(f"{hosts} hosts, power cut", gaps_s)


@pytest.mark.parametrize("hosts", [2, 3])
@pytest.mark.soak
def test_a_drain_of_the_holder_fails_no_request(tmp_path: Path, hosts: int) -> None:
    with open_shop(tmp_path, hosts) as (site, clients):
        began_s = time.monotonic()
        for _ in range(ROUNDS):
            holder = site.wait_holder()
            site.set_drained(holder, drained=True)
            site.wait_holder(but=holder)
            measure_downtime(clients, time.monotonic())
            site.set_drained(holder, drained=False)
            wait_all_reached(site)
    requests = [each for client in clients.values() for each in client.requests if each.began_s >= began_s]
    slowest_s = max((each.ended_s or 0) - each.began_s for each in requests)
    print(f"{hosts} hosts, {ROUNDS} drains: {len(requests)} requests, the slowest took {slowest_s:.1f} s", flush=True)
    assert [client.list_errors(began_s) for client in clients.values()] == [[], []]


@pytest.mark.parametrize("hosts", [2, 3])
@pytest.mark.soak
def test_one_holder_remains_after_a_partition(tmp_path: Path, hosts: int) -> None:
    """The client reaches both sides, so it has to learn which of the two has kept the address."""
    with open_shop(tmp_path, hosts) as (site, clients):
        times_s, gaps_s = [], []
        for _ in range(ROUNDS):
            holder = site.wait_holder()
            site.cluster.lab.partition([holder], set(site.cluster.numbers) - {holder})
            wait_until(lambda: len(site.list_holders()) == 2, WAIT_S, "a holder on each side")
            measure_downtime(clients, time.monotonic())
            since_s = time.monotonic()
            site.cluster.lab.unpartition()
            site.wait_holder()
            times_s.append(time.monotonic() - since_s)
            gaps_s.append(max(measure_downtime(clients, since_s).values()))
            site.wait_all_nodes_ready()
            wait_all_reached(site)
            assert len(site.list_holders()) == 1
        print_timing_summary(f"{hosts} hosts, one holder after a partition", times_s)
        print_timing_summary(f"{hosts} hosts, steady answers after a partition", gaps_s)


STACK = f"""
x-hivemind: {{copies: 2}}
services:
  web:
    image: {POSTGRES_IMAGE}
    entrypoint: [sh, -c]
    command:
      - mkdir -p /tmp/cgi-bin && cp /orders /tmp/cgi-bin && chmod +x /tmp/cgi-bin/orders &&
        trap exit TERM INT; httpd -f -p 80 -h /tmp & wait
    environment: {{PGHOST: db, PGUSER: postgres, PGPASSWORD: secret, PGCONNECT_TIMEOUT: 2}}
    configs: [orders]
    tmpfs: [/var/lib/postgresql/data]
    deploy: {{replicas: 2}}
    x-hivemind:
      routes: [{{domain: {DOMAIN}, port: 80, tls: "off"}}]
  db:
    image: {POSTGRES_IMAGE}
    environment: {{POSTGRES_PASSWORD: secret}}
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  data:
configs:
  orders: {{file: orders.sh}}
"""
ORDERS = """#!/bin/sh
add="CREATE TABLE IF NOT EXISTS orders (n int PRIMARY KEY);
  INSERT INTO orders VALUES ($QUERY_STRING) ON CONFLICT DO NOTHING"
if rows=$(psql -qAt -c "${QUERY_STRING:+$add;} SELECT string_agg(n::text, ' ' ORDER BY n) FROM orders" 2>&1)
then printf 'Content-Type: text/plain\\r\\n\\r\\n%s' "$rows"
else printf 'Status: 503 Unavailable\\r\\n\\r\\n%s' "$rows"
fi
"""


@pytest.mark.btrfs
@pytest.mark.skipif(why_no_databases() is not None, reason=why_no_databases() or "")
@pytest.mark.soak
def test_a_stack_with_a_database_survives_the_loss_of_each_machine(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(STACK)
    (tmp_path / "orders.sh").write_text(ORDERS)
    with open_floating_site(tmp_path / "cluster", hosts=3, images=[postgres_archive(clients=["psql"])]) as site:
        done = site.cluster.cli(1, "stack", "deploy", "shop", "-f", str(tmp_path / "compose.yaml"), timeout_s=240)
        assert done.returncode == 0, done.stdout + done.stderr
        site.create_address(site.address4)
        gaps_s, stored, spared = [], [], set(site.cluster.numbers)
        with Client(site.address4, 80, "/cgi-bin/orders", interval_s=0.25) as client:
            while spared:
                stored.append(str(len(stored)))
                order = partial(fetch, site.address4, 80, f"/cgi-bin/orders?{stored[-1]}")
                wait_until(order, WAIT_S, "an order", poll_s=0.5, errors=(OSError,))
                roles = {
                    "writer": wait_replicated(site),
                    "holder": site.wait_holder(),
                    "leader": leader(site.cluster).number,
                }
                # The machine with the most to lose goes first.
                victim = next((number for number in roles.values() if number in spared), min(spared))
                spared.remove(victim)
                since_s = time.monotonic()
                site.cut_power(victim)
                gaps_s.append(client.wait_steady(since_s))
                print(f"power cut of host {victim}, with {roles}: {gaps_s[-1]:.1f} s", flush=True)
                answers = {each.text for each in client.requests if each.began_s >= since_s and each.text}
                assert answers == {" ".join(stored)}
                site.power_on(victim)
        print_timing_summary("a stack with a database, power cut", gaps_s)


def wait_replicated(site: FloatingSite) -> int:
    """Wait until the stack's copy has all that was written so far and could take over. Return the writer's host."""
    since_s = time.monotonic()

    def find_writer() -> int:
        waited_s = time.monotonic() - since_s
        found = site.cluster.get(site.door, "/volumes/data", namespace="shop")["replication"]
        is_ready = found["ready"] >= found["wanted"] and found["auto_failover"] and not found["move"]
        lags_s = [each["lag_s"] for each in found["copies"] if each["lag_s"] is not None]
        return site.cluster.number_of(found["writer"]) if is_ready and lags_s and max(lags_s) < waited_s else 0

    return wait_until(find_writer, 2 * WAIT_S, "a copy of the last order", poll_s=0.5)


def check_api(site: FloatingSite, address: str, holder: int) -> None:
    """The API answers with a certificate for the address, and has new machines join at the holder's own address."""
    node = site.cluster.node(holder)
    url = f"https://{f'[{address}]' if ':' in address else address}:4483"
    script = httpx2.get(f"{url}/install", verify=False, trust_env=False).raise_for_status().text
    assert f"'{node.address}:7946'" in script
    (ca,) = re.findall(r"-----BEGIN CERTIFICATE-----\n[^-]+-----END CERTIFICATE-----", script)
    trust, login = ssl.create_default_context(cadata=ca), ("admin", site.cluster.admin_password)
    answer = httpx2.get(f"{url}/api/cluster", verify=trust, auth=login, trust_env=False).raise_for_status()
    assert answer.json()["data"]["node_id"] == node.name


@pytest.mark.parametrize("binds_one", [False, True])
@pytest.mark.soak
def test_all_services_respond_at_the_address_on_each_holder(tmp_path: Path, binds_one: bool) -> None:
    with open_floating_site(tmp_path, hosts=2, binds_one=binds_one) as site, site.plug_neighbour() as from_neighbour:
        cluster, addresses = site.cluster, (site.address4, site.address6)
        ports = [
            {"container_port": 80, "host_port": PORT},
            {"container_port": 80, "host_port": PORT_OF_IPV4, "host_address": "0.0.0.0"},
            {"container_port": ECHO_PORT, "host_port": ECHO_PORT, "protocol": "udp"},
        ]
        deploy_everywhere(site, "web", ports=ports, routes=ROUTES)
        for number, address in enumerate(addresses):
            port = {"container_port": 80, "host_port": PORT_AT_ADDRESS, "host_address": address}
            deploy_everywhere(site, f"only-{number}", ports=[port])
            site.create_address(address)

        def check(address: str) -> bool:
            check_api(site, address, site.wait_holder(address))
            for port in (80, PORT, PORT_AT_ADDRESS):
                assert fetch(address, port, timeout_s=1)
            with pytest.raises(ConnectionRefusedError) if ":" in address else nullcontext():
                fetch(address, PORT_OF_IPV4, timeout_s=1)
            return gets_echo(None, address, ECHO_PORT, 100, 1)

        # The kernel balances by the first strategy, and the daemon by the second.
        for strategy in ("round-robin", "least-connections"):
            for name in ("web", "only-0", "only-1"):
                site.call("PUT", f"/services/{name}", {"load_balancing_strategy": strategy})
            for _ in cluster.nodes:
                with echoing([network_of(cluster, each) for each in cluster.wait_running(1, "web", 2)]):
                    for address in addresses:
                        ask, late = partial(from_neighbour, partial(check, address)), (OSError, httpx2.TransportError)
                        wait_until(ask, 30, f"answers at {address}, {strategy}", poll_s=0.3, errors=late)
                holder = site.wait_holder()
                site.set_drained(holder, drained=True)
                for address in addresses:
                    site.wait_holder(address, but=holder)
                site.set_drained(holder, drained=False)

        # A daemon that starts on the holder must not take the address for its own, nor may the kernel.
        node = cluster.node(site.wait_holder())
        node.sigterm()
        position = node.argv.index("--advertise")
        del node.argv[position : position + 2]
        node.start()
        site.wait_all_nodes_ready()
        assert cluster.get(1, f"/nodes/{node.name}", consistent="true")["address"] == node.address
        for address, neighbour in zip(addresses, (cluster.lab.place.gateway, "fd99::1"), strict=True):
            assert site.list_holders(address) == [node.number]
            assert f"src {address} " not in node.host.exec("ip", "route", "get", neighbour)
