"""Compares the DNS resolver's throughput with that of dnsmasq, with the same records.

    .venv/bin/python scripts/bench/names.py [--rounds 5] [--questions 40000]

Requires dnsmasq. The client runs in another process than the resolvers, keeps 32 queries outstanding, and counts lost
ones. The resolvers take turns, and the ratio is the median of the rounds' ratios.
"""

import argparse
import multiprocessing
import os
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

# Replace this script's directory in the path: its membership.py would hide the package of that name.
sys.path[0] = str(Path(__file__).resolve().parents[2])

import dns.message  # noqa: E402
import trio  # noqa: E402

from runtime.network.dns.resolv_conf import ResolvConf  # noqa: E402
from runtime.network.dns.server import Resolver  # noqa: E402
from runtime.network.dns.upstream import UpstreamResolvers  # noqa: E402
from scripts.bench.requirements import require_programs  # noqa: E402
from tests.runtime.network.dns.cluster import Cluster  # noqa: E402
from tests.support.waiting import wait_until  # noqa: E402

HOST = "127.0.0.1"
APPS, REPLICAS = 50, 3
OUTSTANDING = 32
_SILENT_S = 1.0


def cluster() -> Cluster:
    result = Cluster()
    for number in range(APPS):
        result.deploy(f"app{number}", REPLICAS, service=f"app{number}.local")
    return result


def serve(port: int) -> None:
    async def run() -> None:
        dead: frozenset[str] = frozenset()
        resolver = Resolver(cluster().fsm, dead=lambda: dead, upstream=UpstreamResolvers(ResolvConf))
        await resolver.run(HOST, port=port)

    trio.run(run)


@contextmanager
def hivemind(port: int) -> Iterator[None]:
    process = multiprocessing.get_context("spawn").Process(target=serve, args=(port,))
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()


@contextmanager
def dnsmasq(port: int) -> Iterator[None]:
    state = cluster().state
    lines = [f"{task.status.ip_address} {app}.local" for app in state.apps for task in state.list_app_tasks(app)]
    with tempfile.NamedTemporaryFile("w", suffix=".hosts") as hosts:
        hosts.write("\n".join(lines) + "\n")
        hosts.flush()
        os.chmod(hosts.name, 0o644)
        options = ["--keep-in-foreground", "--no-resolv", "--no-hosts", "--bind-interfaces", "--conf-file=/dev/null"]
        addresses = [f"--listen-address={HOST}", f"--port={port}", f"--addn-hosts={hosts.name}", "--local-ttl=5"]
        process = subprocess.Popen(["dnsmasq", *options, *addresses, "--user=root", "--pid-file="])
        try:
            yield
        finally:
            process.kill()
            process.wait()


def answers(port: int) -> bool:
    query = dns.message.make_query("app1.local", "A")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(0.5)
        client.connect((HOST, port))
        try:
            client.send(query.to_wire())
            return len(dns.message.from_wire(client.recv(4096)).answer[0]) == REPLICAS
        except OSError, IndexError:
            return False


def ask(port: int, questions: int) -> tuple[float, int]:
    """Sends queries, and returns the answers per second and the number of lost queries."""
    wires = [dns.message.make_query(f"app{number}.local", "A").to_wire()[2:] for number in range(APPS)]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.connect((HOST, port))
        client.setblocking(False)
        sent = received = lost = 0
        began_s = time.monotonic()
        while received + lost < questions:
            while sent < questions and sent - received - lost < OUTSTANDING:
                client.send((sent & 0xFFFF).to_bytes(2, "big") + wires[sent % APPS])
                sent += 1
            ready, _, _ = select.select([client], [], [], _SILENT_S)
            if not ready:
                lost = sent - received
            try:
                while ready:
                    client.recv(4096)
                    received += 1
            except BlockingIOError:
                continue
        return received / (time.monotonic() - began_s), lost


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--questions", type=int, default=40_000)
    settings = parser.parse_args()
    require_programs("dnsmasq")
    ports = {"hivemind": 5301, "dnsmasq": 5302}
    ratios = []
    with hivemind(ports["hivemind"]), dnsmasq(ports["dnsmasq"]):
        for name, port in ports.items():
            wait_until(lambda port=port: answers(port), 60, f"{name} to answer")  # type: ignore[misc]
        print(f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
        for number in range(settings.rounds):
            rates = {}
            for name, port in ports.items():
                rates[name], lost = ask(port, settings.questions)
                print(f"round {number + 1}  {name:9} {rates[name]:8.0f} answers/s  {lost} lost", flush=True)
            ratios.append(rates["hivemind"] / rates["dnsmasq"])
    print(f"hivemind / dnsmasq: {statistics.median(ratios):.2f}  (load {os.getloadavg()[0]:.1f})")


if __name__ == "__main__":
    main()
