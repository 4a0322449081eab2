"""The life of a stack with a large range of ports, on any cluster: deploy, update, restart of a daemon, delete."""

import json
import socket
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psutil

from tests.support.cluster import Cluster
from tests.support.metrics import longest_steps
from tests.support.waiting import wait_until

PERL = "/usr/bin/perl"
SERVER = r"""
my ($protocol, $version, @ports) = @ARGV;
my (%ports, $all);
$SIG{TERM} = sub { exit };
for my $port (@ports) {
    socket(my $socket, 2, $protocol eq "udp" ? 2 : 1, 0) or die;
    setsockopt($socket, 1, 2, 1);
    my @address = split /\./, $ENV{HIVEMIND_ADDRESS} // "0.0.0.0";
    bind($socket, pack("SnC4x8", 2, $ENV{"HIVEMIND_PORT_$port"} // $port, @address)) or die "$port: $!";
    listen($socket, 16);
    vec($all, fileno $socket, 1) = 1;
    $ports{$port} = $socket;
}
while (select(my $ready = $all, undef, undef, undef)) {
    while (my ($port, $socket) = each %ports) {
        next unless vec($ready, fileno $socket, 1);
        if ($protocol eq "udp") { send($socket, "$version $port", 0, recv($socket, my $data, 99, 0)) }
        elsif (accept(my $client, $socket)) { syswrite($client, "$version $port"); close $client }
    }
}
"""
"""Answers at each port with its version and the container port. Perl needs no files besides its program for this."""


def ask(address: str, port: int, protocol: str) -> str:
    """The answer to one datagram or connection; "" if there is none within a second."""
    with socket.socket(type=socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as client:
        # Its source port may be in the range, and must not keep a daemon of this machine from opening it.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        client.settimeout(1)
        try:
            client.connect((address, port))
            if protocol == "udp":
                client.send(b"?")
            return client.recv(99).decode()
        except OSError:
            return ""


class RangeStack:
    """The stack `turn`, whose one replica runs on node 1 and publishes `count` ports from `first` on."""

    def __init__(self, cluster: Cluster, folder: Path, protocol: str, first: int, count: int, image: str) -> None:
        self.cluster, self.protocol, self.image = cluster, protocol, image
        self.file = folder / "compose.yaml"
        self.first, self.last = first, first + count - 1
        self.probed = (first, first + count // 2, self.last)
        self.version, self.shift = "", 0

    def deploy(self, version: str, *, shift: int = 0) -> None:
        """`shift` is added to the container ports."""
        self.version, self.shift = version, shift
        command = [PERL, "-e", SERVER.replace("$", "$$"), self.protocol, version]
        service: dict[str, Any] = {
            "image": self.image,
            "entrypoint": [*command, *(str(port + shift) for port in self.probed)],
            "ports": [f"{self.first}-{self.last}:{self.first + shift}-{self.last + shift}/{self.protocol}"],
            "restart": "always",
            "deploy": {"placement": {"constraints": [f"node.id=={self.cluster.node(1).name}"]}},
        }
        self.file.write_text(json.dumps({"name": "turn", "services": {"voice": service}}))
        self.run("stack", "deploy", "-f", str(self.file))

    def run(self, *arguments: str) -> None:
        done = self.cluster.cli(1, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr

    def wait_responding(self, number: int, ports: Sequence[int] = ()) -> None:
        """Waits until the first, a middle and the last port answer through node `number`."""
        for port in ports or self.probed:
            address, expected = self.cluster.node(number).address, f"{self.version} {port + self.shift}"
            wait_until(lambda: ask(address, port, self.protocol) == expected, 90, f"{expected} at {address}")  # noqa: B023

    def read_views(self) -> None:
        with self.cluster.client(2, timeout_s=60) as client:
            for path in ("apps", "apps/voice", "services", "services/voice", "containers", "nodes", "health"):
                client.get(
                    f"/api/{path}", params={} if path in ("nodes", "health") else {"namespace": "turn"}
                ).raise_for_status()

    def delete(self) -> None:
        self.run("stack", "rm", "turn")
        address = self.cluster.node(2).address
        wait_until(lambda: not any(ask(address, port, self.protocol) for port in self.probed), 90, "closed ports")

    def live(self, report: Callable[[str], None]) -> None:
        """Goes through the whole life, and reports the time of each phase and the longest steps of the daemons."""

        def cpu_by_process_s() -> dict[int, float]:
            return {node.pid: sum(psutil.Process(node.pid).cpu_times()[:2]) for node in self.cluster.nodes}

        def timed(what: str, act: Callable[[], object]) -> None:
            start_s, before = time.perf_counter(), cpu_by_process_s()
            act()
            cpu_s = max(used_s - before.get(pid, 0) for pid, used_s in cpu_by_process_s().items())
            took = f"{time.perf_counter() - start_s:.1f} s, at most {cpu_s:.1f} s of a daemon's CPU"
            report(f"{self.last - self.first + 1} {self.protocol} ports: {what}: {took}")

        def report_steps() -> None:
            for node in self.cluster.nodes:
                report(f"  node {node.number}, longest step: {longest_steps(self.cluster, node.number)}")

        def deploy(version: str, shift: int = 0) -> None:
            self.deploy(version, shift=shift)
            self.wait_responding(2)

        def restart() -> None:
            self.cluster.node(2).sigterm()
            self.cluster.node(2).start()
            self.cluster.wait_ready([1, 2])
            self.wait_responding(2)

        # The command watches a new container for three seconds before it reports success.
        self.version = "one"
        with ThreadPoolExecutor(1) as pool:
            command = pool.submit(timed, "deploy, until the command ends", lambda: self.deploy("one"))
            try:
                timed("deploy, until another node answers", lambda: self.wait_responding(2))
            finally:
                command.result()
        self.wait_responding(1)
        timed("read the views", self.read_views)
        timed("update", lambda: deploy("two"))
        timed("update to other container ports", lambda: deploy("three", shift=-999))
        report_steps()
        timed("restart of the other daemon", restart)
        self.run("service", "update", "turn/voice", "--affinity", "client-ip")
        timed("update, with session affinity", lambda: deploy("four"))
        timed("delete", self.delete)
        report_steps()
