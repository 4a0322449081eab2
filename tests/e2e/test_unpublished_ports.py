"""Tests that a neighbour routing to container addresses reaches only published ports, unless it is allowed."""

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from tests.e2e import reached
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.e2e.neighbour import Neighbour
from tests.lab.engines import INSTALLED, RELEASES, EngineRelease, why_no_releases
from tests.lab.host import Host
from tests.lab.host_network import Firewall, HostNetwork
from tests.lab.lab import Lab
from tests.support.released import RELEASES as VERSIONS
from tests.support.released import released_program
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab
_SETTING = "overlay.routed_from"
_TIMEOUT_S = 120


class Site:
    """A web server on each node of a cluster, and a neighbour that routes through the first node."""

    def __init__(self, cluster: LabCluster) -> None:
        self.cluster, self.host, self.neighbour = cluster, cluster.lab.host(1), Neighbour(cluster.lab)
        ports = [{"container_port": 80, "host_port": reached.PUBLISHED}]
        command = list(reached.SERVE_HOSTNAME)
        cluster.deploy(1, "web", len(cluster.nodes), service="web.local", command=command, ports=ports)

    def list_containers(self) -> list[dict[str, Any]]:
        """Return the containers, that of the first node first."""
        found = self.cluster.wait_running(1, "web", len(self.cluster.nodes))
        return sorted(found, key=lambda each: self.cluster.number_of(each["node_id"]))

    def list_addresses(self, container: dict[str, Any]) -> list[str]:
        node = self.cluster.node(self.cluster.number_of(container["node_id"]))
        networks = node.inspect(container["engine_id"])["NetworkSettings"]["Networks"].values()
        return [address for each in networks for key in ("IPAddress", "GlobalIPv6Address") if (address := each[key])]

    def list_local_targets(self) -> list[tuple[str, int]]:
        return [(address, 80) for address in self.list_addresses(self.list_containers()[0])]

    def list_targets(self) -> list[tuple[str, int]]:
        """Return the unpublished port at all addresses of all containers, and at the virtual address."""
        virtual = [each["virtual_ip"] for each in self.cluster.get(1, "/services")["services"] if each["virtual_ip"]]
        addresses = (address for each in self.list_containers() for address in self.list_addresses(each))
        return [(address, 80) for address in (*addresses, *virtual)]

    def list_exposed(self) -> list[tuple[str, int]]:
        return self.neighbour.list_reached(self.list_targets(), self.host)

    def is_serving(self) -> bool:
        """Return whether the published port works, and other nodes and their containers reach the first container."""
        first, *others = self.list_containers()
        for container in others:
            host = self.cluster.node(self.cluster.number_of(container["node_id"])).host
            for address in self.list_addresses(first):
                url = f"http://{f'[{address}]' if ':' in address else address}/hostname"
                fetch = ("busybox", "timeout", "3", "busybox", "wget", "-qO-", url)
                responses = (
                    host.exec(*fetch, check=False),
                    host.docker("exec", container["engine_id"], *fetch, check=False),
                )
                if not all(first["engine_id"][:12] in each for each in responses):
                    return False
        return all(self.neighbour.reaches(self.host.address, reached.PUBLISHED) for _ in self.cluster.nodes)

    def wait_closed(self) -> None:
        """Wait until the site serves and nothing is exposed. A site that is down would prove nothing."""
        wait_until(self.is_serving, _TIMEOUT_S, "a serving site", errors=NOT_YET)
        wait_until(lambda: not self.list_exposed(), _TIMEOUT_S, "closed ports", errors=NOT_YET)
        wait_until(self.is_serving, _TIMEOUT_S, "a site that still serves", errors=NOT_YET)

    def wait_admitted(self, targets: list[tuple[str, int]]) -> None:
        wait_until(lambda: self.neighbour.list_reached(targets, self.host) == targets, _TIMEOUT_S, f"{targets}")

    def run(self, *arguments: str) -> None:
        done = self.cluster.cli(1, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr

    def check_setting(self) -> None:
        self.run("admin", "config", "set", _SETTING, ",".join(self.neighbour.addresses))
        try:
            self.wait_admitted(self.list_local_targets())
        finally:
            self.run("admin", "config", "unset", _SETTING)
        self.wait_closed()

    def check_docker_user(self) -> None:
        """Check that the manual's rule admits the neighbour at once, in each IP version that has the chain."""
        for target, source in zip(self.list_local_targets(), self.neighbour.addresses, strict=True):
            program, rule = "ip6tables" if ":" in source else "iptables", ("DOCKER-USER", "-s", source, "-j", "ACCEPT")
            if ":DOCKER-USER" in self.host.exec(f"{program}-save"):
                self.host.exec(program, "-I", *rule)
                try:
                    assert self.neighbour.reaches(*target, via=self.host)
                finally:
                    self.host.exec(program, "-D", *rule)

    def list_doctor_findings(self) -> list[dict[str, str]]:
        """Return the first node's findings about routing."""
        argv = self.cluster.node(1).argv
        settings = ["HIVEMIND_OVERLAY=off"] if "--overlay" in argv else []
        command = (sys.executable, "-m", "hivemind", "doctor", "--data-dir", argv[argv.index("--data-dir") + 1])
        found = json.loads(self.host.exec("env", *settings, *command, "-o", "json", check=False))
        return [each for each in found if each["check"] == "routing"]


def _extract_command(advice: str) -> list[str]:
    return re.findall(r"`([^`]+)`", advice)[0].split()


@pytest.mark.guarantee
def test_only_an_admitted_neighbour_reaches_unpublished_ports(cluster: LabCluster) -> None:
    """The FORWARD policy of these hosts is ACCEPT."""
    site = Site(cluster)
    wait_until(site.is_serving, _TIMEOUT_S, "a serving site", errors=NOT_YET)
    assert site.list_exposed() == []
    site.check_docker_user()
    site.check_setting()
    site.host.reload_firewall()
    site.wait_closed()

    def list_forwarding_rules() -> set[str]:
        return set(site.host.exec("iptables", "-S", "FORWARD").splitlines())

    # A published port also works before the engine's rules are back.
    if site.host.release.firewall_backend != "nftables":
        wait_until(lambda: "-A FORWARD -j DOCKER-USER" in list_forwarding_rules(), _TIMEOUT_S, "the engine's rules")
    rules = list_forwarding_rules()
    site.host.exec("iptables", "-F")
    wait_until(lambda: list_forwarding_rules() >= rules, _TIMEOUT_S, "the rules of the emptied chain")
    site.wait_closed()
    if site.host.release.firewall_backend != "nftables":
        _check_own_chain_returns_after_flush(site)


def _check_own_chain_returns_after_flush(site: Site) -> None:
    jump = ("DOCKER-USER", "-m", "conntrack", "--ctorigdstport", str(reached.PUBLISHED), "--ctdir", "ORIGINAL")
    jump += ("-j", "office")
    for rule in (("-N", "office"), ("-A", "office", "-s", site.neighbour.addresses[0], "-j", "DROP"), ("-I", *jump)):
        site.host.exec("iptables", *rule)
    argv = site.cluster.node(1).argv
    folder = argv[argv.index("--data-dir") + 1]
    search = ("sh", "-c", 'find "$0" -name engine-rules.msgpack -exec grep -l office {} +', folder)
    wait_until(lambda: site.host.exec(*search, check=False).strip(), _TIMEOUT_S, "the stored rule")
    site.host.stop_engine()
    site.host.reload_firewall()
    site.host.start_engine()
    wait_until(lambda: "-j office" in site.host.exec("iptables-save"), _TIMEOUT_S, "the restored rule")
    assert not site.neighbour.reaches(site.host.address, reached.PUBLISHED)
    site.host.exec("iptables", "-D", *jump)
    wait_until(site.is_serving, _TIMEOUT_S, "a serving site after Docker's restart", errors=(*NOT_YET, KeyError))
    site.wait_closed()


def test_a_refused_neighbour_is_never_served(cluster: LabCluster) -> None:
    """Whether the kernel or the daemon forwards the port, and however the firewall is flushed."""
    host, node, neighbour = cluster.lab.host(1), cluster.node(1), Neighbour(cluster.lab)
    if host.release.firewall_backend == "nftables":
        pytest.skip("this back end has no DOCKER-USER")
    # The daemon forwards the last two, and only the outer two are restricted.
    ports = {"kernel": 8090, "open": 8091, "open-daemon": 8092, "daemon": 8093}
    published = [{"container_port": 80, "host_port": port, "service": f"{name}.local"} for name, port in ports.items()]
    cluster.deploy(1, "web", 3, command=list(reached.SERVE_HOSTNAME), ports=published)
    cluster.wait_running(1, "web", 3)
    with cluster.client(1) as client:
        for name in ("open-daemon", "daemon"):
            body = {"load_balancing_strategy": "least-connections"}
            client.put(f"/api/services/{name}.local", json=body).raise_for_status()
    restricted, others = (ports["kernel"], ports["daemon"]), (ports["open"], ports["open-daemon"])
    rules = [f"DOCKER-USER -i eth0 -p tcp -m conntrack --ctorigdstport {port} -j DROP" for port in restricted]

    def is_forwarding() -> bool:
        table = host.exec("nft", "list", "ruleset")
        return "unmarked_forward" in table and len(re.findall(r"dnat (?:ip )?to [\d.]+:809[23]", table)) == 2

    def wait_served(wanted: tuple[int, ...]) -> None:
        wait_until(lambda: all(neighbour.reaches(host.address, port) for port in wanted), _TIMEOUT_S, f"{wanted}")

    def flush_while_stopped() -> None:
        assert node.sigterm() == 0
        host.reload_firewall()
        node.start()

    wait_served((*restricted, *others))
    load = "\n".join(["*filter", ":FORWARD DROP", ":DOCKER-USER -", *(f"-A {rule}" for rule in rules), "COMMIT"])
    flushes = {
        "iptables -F": lambda: host.exec("iptables", "-F"),
        "nft flush ruleset": host.reload_firewall,
        "iptables-restore": lambda: host.exec("sh", "-ec", 'echo "$0" | iptables-restore', load),
        "a flush while the daemon is stopped": flush_while_stopped,
    }
    for rule in rules:
        host.exec("iptables", "-I", *rule.split())
    try:
        wait_until(is_forwarding, _TIMEOUT_S, "the forwarding")
        wait_until(lambda: host.exec("iptables", "-S", "HIVEMIND-USER-0").count("-i eth0") == 2, _TIMEOUT_S, "copies")
        for name, flush in flushes.items():
            with neighbour.poll(host.address, restricted) as results:
                flush()
                wait_until(lambda: host.exec("iptables-save").count("NEW -j HIVEMIND-") == 3, _TIMEOUT_S, "the rules")
                wait_until(is_forwarding, _TIMEOUT_S, "the forwarding")
                wait_served(others)
            assert all(len(each) > 10 and not any(each) for each in results.values()), (name, results)
            host.exec("iptables", "-P", "FORWARD", "ACCEPT")
        assert "200 OK" in host.exec("sh", "-c", f"busybox wget -S -O- {host.address}:{restricted[1]}/hostname 2>&1")
    finally:
        for rule in rules:
            host.exec("iptables", "-D", *rule.split())
    wait_served(restricted)
    _wait_for_guards([host], is_wanted=False)


def test_restrictions_do_not_apply_to_the_overlay_between_nodes(cluster: LabCluster) -> None:
    """On a direct route, the overlay's packets arrive on the same link as those of outside clients."""
    hosts, neighbour, port = [cluster.lab.host(each) for each in cluster.numbers], Neighbour(cluster.lab), 8094
    if hosts[0].release.firewall_backend == "nftables":
        pytest.skip("this back end has no DOCKER-USER")
    # The manual's rule matches the overlay's packets only if the two port numbers are equal.
    command = ["httpd", "-f", "-p", str(port), "-h", "/etc"]
    ports = [{"container_port": port, "host_port": port}]
    cluster.deploy(1, "db", 1, service="db.local", command=command, ports=ports)
    cluster.deploy(1, "web", len(hosts), command=list(reached.SERVE_HOSTNAME))
    (db,) = cluster.wait_running(1, "db", 1)
    home = cluster.node(cluster.number_of(db["node_id"]))
    address = home.inspect(db["engine_id"])["NetworkSettings"]["Networks"]["hivemind"]["IPAddress"]
    clients = [
        (cluster.lab.host(cluster.number_of(each["node_id"])), each["engine_id"])
        for each in cluster.wait_running(1, "web", len(hosts))
        if each["node_id"] != db["node_id"]
    ]
    assert clients

    def is_direct() -> bool:
        return all(" dev eth0 " in host.exec("ip", "route", "get", address) for host, _ in clients)

    def list_served() -> list[bool]:
        """Return for each node whether the neighbour reaches the port there."""
        return [neighbour.reaches(host.address, port) for host in hosts]

    def is_overlay_working() -> bool:
        fetch = ("busybox", "timeout", "3", "busybox", "wget", "-qO-", f"http://{address}:{port}/hostname")
        return all(db["engine_id"][:12] in host.docker("exec", each, *fetch, check=False) for host, each in clients)

    wait_until(lambda: is_direct() and is_overlay_working() and all(list_served()), _TIMEOUT_S, "direct routes")
    to_port = f"-p tcp -m conntrack --ctorigdstport {port} --ctdir ORIGINAL"
    lan = f"{hosts[0].address}/24"
    # The manual's rule, and that of Docker's documentation.
    for allowed, conditions in ((lan, to_port), ("192.0.2.0/24", to_port), (lan, "")):
        rule = f"DOCKER-USER -i eth0 ! -s {allowed} {conditions} -j DROP".split()
        with ExitStack() as stack:
            for host in hosts:
                host.exec("iptables", "-I", *rule)
                stack.callback(host.exec, "iptables", "-D", *rule)
            _wait_for_guards(hosts, is_wanted=True)
            assert is_overlay_working(), rule
            assert list_served() == [allowed == lan] * len(hosts), rule
            assert not neighbour.reaches(address, port, via=home.host), rule
            assert is_direct()
        _wait_for_guards(hosts, is_wanted=False)


def _wait_for_guards(hosts: list[Host], *, is_wanted: bool) -> None:
    """Wait until the hosts drop, or no longer drop, the connections that have not passed DOCKER-USER."""

    def is_done() -> bool:
        return all(("unmarked" in host.exec("nft", "list", "ruleset")) == is_wanted for host in hosts)

    wait_until(is_done, _TIMEOUT_S, "the guards" if is_wanted else "the end of the guards")


def test_an_upgraded_node_keeps_routing_until_the_advice_is_followed(tmp_path: Path) -> None:
    program = released_program(tmp_path / "released", VERSIONS[8])
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path / "cluster", program=program) as cluster:
        site, node = Site(cluster), cluster.node(1)
        site.wait_admitted(site.list_targets())
        assert node.sigterm() == 0
        node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
        node.start()

        def list_alerts() -> list[str]:
            return [each["message"] for each in cluster.get(1, "/alerts")["alerts"] if "ports-exposed" in each["id"]]

        cluster.wait_ready(cluster.numbers)
        (alert,) = wait_until(list_alerts, _TIMEOUT_S, "the alert", errors=NOT_YET)
        assert site.list_exposed() == site.list_targets()
        (finding,) = site.list_doctor_findings()
        assert _extract_command(finding["advice"]) == _extract_command(alert)
        site.run(*_extract_command(alert)[1:])
        site.wait_closed()
        wait_until(lambda: not list_alerts(), _TIMEOUT_S, "the end of the alert")
        assert site.list_doctor_findings() == []


@dataclass(frozen=True)
class BackEnd:
    """`release` names an engine of the lab."""

    release: str
    is_legacy: bool = False


_BACK_ENDS = {
    "28-nft": BackEnd("docker-28"),
    "28-legacy": BackEnd("docker-28", is_legacy=True),
    "installed-nft": BackEnd(INSTALLED.name),
    # HIVEMIND_TEST_DOCKER_PROGRAMS adds a Docker that has the nftables back end.
    **{name: BackEnd(name) for name in RELEASES if name.startswith("custom")},
}
_FIREWALLS = {
    "accept": (Firewall.OFF, "ACCEPT"),
    "drop": (Firewall.OFF, "DROP"),
    "ufw": (Firewall.UFW, "DROP"),
    "firewalld": (Firewall.FIREWALLD, "ACCEPT"),
}


def _find_release(name: str) -> EngineRelease | None:
    if name and RELEASES[name].suite and (reason := why_no_releases()):
        pytest.skip(reason)
    return RELEASES[name] if name else None


@contextmanager
def _use_legacy_iptables(folder: Path) -> Iterator[None]:
    for program in ("iptables", "ip6tables"):
        for name in (program, f"{program}-save", f"{program}-restore"):
            (folder / name).symlink_to(shutil.which("xtables-legacy-multi") or "")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
        yield


@pytest.fixture(scope="module", params=_BACK_ENDS.values(), ids=_BACK_ENDS)
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Two nodes whose containers have both IP versions."""
    back_end: BackEnd = request.param
    release = _find_release(back_end.release)
    # Docker 20.10 manages ip6tables only as an experimental feature.
    options = () if release is INSTALLED else ("--ip6tables=true",)
    with (
        _use_legacy_iptables(tmp_path_factory.mktemp("legacy")) if back_end.is_legacy else nullcontext(),
        Lab(2, release=release, network=HostNetwork(ipv6=True), dockerd_args=options) as lab,
        LabCluster(lab, data_dir=tmp_path_factory.mktemp("routed")) as cluster,
    ):
        assert cluster.cli(1, "overlay", "extend", "fd12:3456:789a::/48").returncode == 0
        inspect = ("network", "inspect", "hivemind")
        wait_until(lambda: all("fd12:" in each.docker(*inspect, check=False) for each in lab.hosts), _TIMEOUT_S, "IPv6")
        yield Site(cluster)
        print(cluster.log_tails(20))


def _flush_legacy_tables(host: Host) -> None:
    """Delete the rules that `nft flush ruleset` does not reach."""
    for program in ("iptables-legacy", "ip6tables-legacy"):
        if "*filter" in host.exec(f"{program}-save"):
            host.exec("sh", "-ec", f"{program} -P INPUT ACCEPT; {program} -P FORWARD ACCEPT")
            host.exec(
                "sh", "-ec", f"for table in filter nat raw; do {program} -t $table -F; {program} -t $table -X; done"
            )


@pytest.mark.soak
@pytest.mark.parametrize(("firewall", "policy"), _FIREWALLS.values(), ids=_FIREWALLS)
def test_ports_are_closed_with_every_firewall(site: Site, firewall: Firewall, policy: str) -> None:
    host, switch = site.host, site.cluster.lab.switch
    switch.hosts = replace(switch.hosts, firewall=firewall)
    _flush_legacy_tables(host)
    host.reload_firewall()
    site.wait_closed()
    host.stop_engine()
    for program in ("iptables", "ip6tables"):
        host.exec(program, "-P", "FORWARD", policy)
    host.start_engine()
    wait_until(site.is_serving, _TIMEOUT_S, "a serving site after Docker's restart", errors=(*NOT_YET, KeyError))
    assert len(site.list_local_targets()) == 2
    assert site.list_exposed() == []
    site.check_docker_user()
    site.check_setting()


@pytest.mark.soak
@pytest.mark.parametrize("inside", [None, "10.244", "10.245"])
def test_other_routes_to_a_container_are_blocked(tmp_path: Path, inside: str | None) -> None:
    """Also if the LAN lies within a range of the overlay, which makes the neighbour look like a container."""
    options = ["--overlay", "host-gw"] if inside else []
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path, options=options) as cluster:
        site = Site(cluster)
        if inside:
            site.host.exec("ip", "address", "add", f"{inside}.200.11/24", "dev", "eth0")
            site.neighbour.move_to(f"{inside}.200.1")
            wait_until(lambda: site.neighbour.reaches(f"{inside}.200.11", reached.PUBLISHED), _TIMEOUT_S, "the port")
        site.wait_closed()

        assert not inside or site.neighbour.reaches(f"{inside}.200.11", reached.PUBLISHED)

        # A VPN's rule precedes all others.
        site.host.exec("iptables", "-I", "FORWARD", "-i", "eth0", "-j", "ACCEPT")
        site.wait_closed()

        # The daemon's proxy serves this strategy, on a port of the gateway address.
        with cluster.client(1) as client:
            body = {"load_balancing_strategy": "least-connections"}
            client.put("/api/services/web.local", json=body).raise_for_status()
        virtual = site.list_targets()[-1]
        pattern = rf"chain service_{virtual[0].replace('.', '_')}_tcp_80 {{\s+[^\n]*dnat (?:ip )?to ([\d.]+):(\d+)"
        proxy = wait_until(
            lambda: re.search(pattern, site.host.exec("nft", "list", "ruleset")), _TIMEOUT_S, "the proxy"
        )
        assert site.neighbour.list_reached([virtual, (proxy[1], int(proxy[2]))], site.host) == []
        site.run("admin", "config", "set", _SETTING, "0.0.0.0/0")
        site.wait_admitted(site.list_targets())
        site.run("admin", "config", "set", _SETTING, "none")
        site.wait_closed()

        # Docker moves its rules to the top of FORWARD while no daemon repairs the order.
        assert cluster.node(1).sigterm() == 0
        site.host.stop_engine()
        site.host.start_engine()
        site.host.docker(
            "run", "-d", "--name", "web", "--network", "hivemind", "busybox:local", *reached.SERVE_HOSTNAME
        )
        address = cluster.node(1).inspect("web")["NetworkSettings"]["Networks"]["hivemind"]["IPAddress"]
        assert not site.neighbour.reaches(address, via=site.host)
        site.host.exec("iptables", "-I", "DOCKER-USER", "-s", site.neighbour.addresses[0], "-j", "ACCEPT")
        site.wait_admitted([(address, 80)])


@pytest.mark.soak
@pytest.mark.parametrize("release", [pytest.param("", id="default"), "docker-26"])
def test_without_the_overlay_docker_closes_the_ports_or_doctor_explains_how(tmp_path: Path, release: str) -> None:
    lab = Lab(1, release=_find_release(release))
    with lab, LabCluster(lab, data_dir=tmp_path, options=["--overlay", "off"]) as cluster:
        site = Site(cluster)
        wait_until(site.is_serving, _TIMEOUT_S, "a serving site", errors=NOT_YET)
        findings = site.list_doctor_findings()
        assert bool(findings) == bool(site.list_exposed())
        for finding in findings:
            site.host.exec(*_extract_command(finding["advice"]))
        site.wait_closed()
        assert site.list_doctor_findings() == []
