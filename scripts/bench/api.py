"""Measures the API's throughput, latency and CPU per request, on a single node and on the leader and a follower of
three.

Compares them, in the same run, with a minimal hypercorn server that sends the same bytes (bare_endpoint.py), and with
Docker Swarm with the same objects (swarm_api.py). The comparison uses the server's CPU per request. The container list
and the minimal server are also measured in alternating blocks (in_turn.py), so that other load affects both alike.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from pathlib import Path

# Replace this script's directory in the path: its api.py and consensus.py would hide the packages of these names.
sys.path[0] = str(Path(__file__).resolve().parents[2])

import click  # noqa: E402
import httpx2  # noqa: E402
import msgspec  # noqa: E402
from msgspec import Struct  # noqa: E402

from scripts.bench.http_load import Load, Measured, message  # noqa: E402
from scripts.bench.in_turn import Server, in_turn  # noqa: E402
from scripts.bench.machine_load import processes_cpu_s  # noqa: E402
from scripts.bench.requirements import require_lab  # noqa: E402
from scripts.bench.swarm_api import filled_swarm, load_of, operations  # noqa: E402
from tests.support.addresses import free_addresses  # noqa: E402
from tests.support.cluster import API_PORT, Cluster  # noqa: E402
from tests.support.waiting import wait_until  # noqa: E402

HERE = Path(__file__).parent
WRITERS = 64


class Target(Struct, frozen=True):
    """A server to measure; `pid` is its process."""

    name: str
    host: str
    pid: int
    token: str = ""


class Row(Struct, frozen=True):
    """`cpu_ms` is the server's CPU per request without its idle usage; `others_cpu_ms` is that of the other nodes."""

    operation: str
    target: str
    clients: int
    measured: Measured
    cpu_ms: float
    others_cpu_ms: float


OPERATIONS = {
    "list 100": ("GET", "/api/containers?limit=100", False),
    "list 100, by key": ("GET", "/api/containers?limit=100", False),
    "get app": ("GET", "/api/apps/many", False),
    "health": ("GET", "/api/health", False),
    "write": ("POST", "/api/scale", True),
}


def load_on(operation: str, target: Target, clients: int, seconds: float) -> Load:
    method, path, writes = OPERATIONS[operation]
    bodies = [json.dumps({"name": f"w{number}", "replicas": 0}) for number in range(WRITERS)] if writes else []
    headers = {"Authorization": f"Bearer {target.token}"} if target.token else {}
    return Load(target.host, API_PORT, method, path, clients, seconds, headers, bodies)


def measure(operation: str, target: Target, peers: list[int], clients: int, seconds: float, idle: float) -> Row:
    return measured_by(load_on(operation, target, clients, seconds), operation, target, peers, idle)


def compared_with_bare(own: Target, bare: Target, clients: int, blocks: int) -> str:
    servers = []
    for target in (own, bare):
        load = load_on("list 100", target, clients, 0.0)
        servers.append(Server((load.host, load.port), message(load, load.method, load.path, b""), target.pid))
    result = in_turn(*servers, clients=clients, blocks=blocks)
    text = f"list 100, in turn with bare, {clients:>3} clients: cpu {result.first_cpu_ms:.3f} and"
    return f"{text} {result.second_cpu_ms:.3f} ms, {result.ratio:.2f} x bare (median of {blocks} pairs of blocks)"


def measured_by(load: Load, operation: str, target: Target, peers: list[int], idle: float) -> Row:
    seconds = load.seconds
    before_s, others_before_s, began_s = processes_cpu_s([target.pid]), processes_cpu_s(peers), time.monotonic()
    done = subprocess.run(
        [sys.executable, HERE / "http_load.py"], input=msgspec.json.encode(load), capture_output=True, check=True
    )
    passed_s = time.monotonic() - began_s
    measured = msgspec.json.decode(done.stdout, type=Measured)
    # The CPU time includes the requests of the warm-up.
    requests = measured.requests * (seconds + load.warm_up_s) / seconds
    used_s = processes_cpu_s([target.pid]) - before_s - idle * passed_s
    others_s = processes_cpu_s(peers) - others_before_s - len(peers) * idle * passed_s
    return Row(operation, target.name, load.clients, measured, 1000 * used_s / requests, 1000 * others_s / requests)


def fill(cluster: Cluster) -> None:
    """Deploys an app with 100 containers that cannot be placed, and the apps that the writing clients scale."""
    with cluster.client(1) as client:
        spec = {"name": "many", "image": "nginx:latest", "replicas": 100, "node_affinity": "node.id=nowhere"}
        assert client.post("/api/deploy", json=spec).status_code == 201
        for number in range(WRITERS):
            spec = {"name": f"w{number}", "image": "nginx:latest", "replicas": 0}
            assert client.post("/api/deploy", json=spec).status_code == 201


def credentials(cluster: Cluster) -> tuple[str, str]:
    """A token and an API key."""
    with cluster.client(1) as client:
        login = {"username": "admin", "password": cluster.admin_password}
        token = client.post("/api/auth/login", json=login).json()["data"]["token"]
        key = client.post("/api/auth/api-keys", json={"name": "bench"}).json()["data"]["key"]
        return token, key


def idle_cores(pids: list[int], seconds: float = 3.0) -> float:
    before_s = processes_cpu_s(pids)
    time.sleep(seconds)
    return (processes_cpu_s(pids) - before_s) / seconds / len(pids)


@contextmanager
def bare_endpoint(folder: Path, body: bytes, name: str) -> Iterator[Target]:
    host = free_addresses(1, (API_PORT,))[0]
    file = folder / "body"
    file.write_bytes(body)
    process = subprocess.Popen([sys.executable, HERE / "bare_endpoint.py", host, str(API_PORT), file])
    try:
        url = f"http://{host}:{API_PORT}/"
        wait_until(lambda: httpx2.get(url, trust_env=False).content, 20.0, errors=(httpx2.TransportError,))
        yield Target(name, host, process.pid)
    finally:
        process.terminate()
        process.wait()


def rows_of_cluster(folder: Path, nodes: int, clients: list[int], seconds: float, blocks: int) -> Iterator[Row]:
    with Cluster(data_dir=folder / f"of-{nodes}", nodes=nodes, executed=True) as cluster:
        fill(cluster)
        token, key = credentials(cluster)
        pids = [node.pid for node in cluster.nodes]
        with cluster.client(1) as client:
            leader = client.get("/api/health").headers["X-Hivemind-Leader"]
            listed = client.get("/api/containers?limit=100").content
        idle = idle_cores(pids)
        chosen = {"one node": cluster.node(1)} if nodes == 1 else {}
        for node in cluster.nodes if nodes > 1 else ():
            chosen.setdefault("leader" if node.name == leader else "follower", node)
        for number in clients:
            if nodes == 1:
                with bare_endpoint(folder, listed, "bare") as bare:
                    own = Target("one node", cluster.node(1).address, cluster.node(1).pid, token)
                    click.echo(compared_with_bare(own, bare, number, blocks))
                    yield measure("list 100", bare, [], number, seconds, 0.0)
            for name, node in chosen.items():
                peers = [pid for pid in pids if pid != node.pid]
                for operation in OPERATIONS:
                    target = Target(name, node.address, node.pid, key if "by key" in operation else token)
                    yield measure(operation, target, peers, number, seconds, idle)


def rows_of_swarm(nodes: int, clients: list[int], seconds: float) -> Iterator[Row]:
    with filled_swarm(nodes, WRITERS) as hosts:
        pids = {name: host.pids("dockerd")[0] for name, host in hosts.items()}
        idle = idle_cores(list(pids.values()))
        for number in clients:
            for name, host in hosts.items():
                peers = [pid for other, pid in pids.items() if other != name]
                label = "swarm one node" if nodes == 1 else f"swarm {name}"
                for operation_name, operation in operations(WRITERS).items():
                    load = load_of(operation, host, number, seconds)
                    yield measured_by(load, operation_name, Target(label, load.host, pids[name]), peers, idle)


def shown(row: Row, bare_cpu_ms: dict[int, float]) -> str:
    measured = row.measured
    text = f"{row.operation:<17} {row.target:<14} {row.clients:>3}  {measured.per_s:>7.0f}/s"
    text += f"  p50 {measured.p50_ms:>7.2f}  p99 {measured.p99_ms:>7.2f} ms"
    text += f"  cpu {row.cpu_ms:>6.3f} ms (peers {row.others_cpu_ms:>6.3f})"
    if row.clients in bare_cpu_ms:
        text += f"  {row.cpu_ms / bare_cpu_ms[row.clients]:>5.2f} x bare"
    return text + (f"  {measured.failed} FAILED" if measured.failed else "")


def compare_with_swarm(rows: list[Row]) -> Iterator[str]:
    """A line for each row of Hivemind that Swarm has, too."""
    by_key = {(row.operation, row.target, row.clients): row for row in rows}
    for row in rows:
        if theirs := by_key.get((row.operation, f"swarm {row.target}", row.clients)):
            rate, cpu = row.measured.per_s / theirs.measured.per_s, row.cpu_ms / theirs.cpu_ms
            title = f"{row.operation:<17} {row.target:<14} {row.clients:>3}"
            yield f"{title}  {rate:5.2f} of Swarm's rate, {cpu:5.2f} of its CPU"


@click.command()
@click.option("--nodes", type=click.Choice(["1", "3"]), multiple=True, default=["1", "3"], help="Default: both.")
@click.option("--clients", default="1,16,64", show_default=True, help="Numbers of clients, separated by commas.")
@click.option("--seconds", default=3.0, show_default=True, help="Duration of each measurement.")
@click.option("--blocks", default=100, show_default=True, help="Number of alternating blocks.")
@click.option("--swarm/--no-swarm", default=True, show_default=True, help="Whether to measure Docker Swarm, in a lab.")
@click.option("--output", type=click.Path(path_type=Path), help="Write the figures to this file as JSON.")
def main(nodes: tuple[str, ...], clients: str, seconds: float, blocks: int, swarm: bool, output: Path | None) -> None:
    """Measures the API, and prints a line for each figure."""
    numbers = [int(number) for number in clients.split(",")]
    rows: list[Row] = []
    bare_cpu_ms: dict[int, float] = {}
    if swarm:
        require_lab(otherwise="--no-swarm leaves Swarm out")
    with tempfile.TemporaryDirectory(prefix="hivemind-bench-") as folder:
        for size in map(int, nodes):
            swarm_rows = rows_of_swarm(size, numbers, seconds) if swarm else ()
            for row in chain(rows_of_cluster(Path(folder), size, numbers, seconds, blocks), swarm_rows):
                if row.target == "bare":
                    bare_cpu_ms[row.clients] = row.cpu_ms
                rows.append(row)
                click.echo(shown(row, bare_cpu_ms))
    for line in compare_with_swarm(rows):
        click.echo(line)
    if output is not None:
        output.write_bytes(msgspec.json.format(msgspec.json.encode(rows)) + b"\n")


if __name__ == "__main__":
    main()
