"""Tests common app operations on different kinds of machines.

Each kind of machine has a cluster of two hosts. Its tests build on each other, and run in the order of this file.
CI has these operations on the default engine, and the containerd image store in test_dropped_digests.py.
"""

import re
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from tests.e2e import reached
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.engines import INSTALLED, RELEASES, EngineRelease, why_no_releases
from tests.lab.host_network import COMMON, Firewall, HostNetwork
from tests.lab.lab import Lab
from tests.lab.place import fresh_place
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]
_TIMEOUT_S = 120.0
_PLAIN_DOCKER = ("--ip-masq=true", "--mtu=1500")
"""The defaults of an engine without options."""


@dataclass(frozen=True, kw_only=True)
class Machine:
    """`inside`: the first two numbers of its LAN's addresses."""

    release: EngineRelease = INSTALLED
    network: HostNetwork = COMMON
    inside: str | None = None


_UFW = HostNetwork(forwards=False, firewall=Firewall.UFW)
_MACHINES = {
    "Docker 20.10": Machine(),
    "Docker 20.10, ufw": Machine(network=_UFW),
    "Docker 20.10, LAN in 10.244": Machine(inside="10.244"),
    "Docker 20.10, LAN in 10.245": Machine(inside="10.245"),
    "Docker 20.10, MTU 1450": Machine(network=HostNetwork(forwards=False, mtu=1450)),
    "Docker 20.10, IPv6": Machine(network=HostNetwork(forwards=False, ipv6=True)),
    "Docker 26": Machine(release=RELEASES["docker-26"]),
    "Docker 28, ufw": Machine(release=RELEASES["docker-28"], network=_UFW),
    "Docker 28, firewalld": Machine(
        release=RELEASES["docker-28"], network=HostNetwork(forwards=False, firewall=Firewall.FIREWALLD)
    ),
    "Docker 28, images in containerd": Machine(release=RELEASES["docker-28-containerd"]),
    "Podman 4": Machine(release=RELEASES["podman-4"]),
    "Podman 5": Machine(release=RELEASES["podman-5"]),
}


@pytest.fixture(scope="module", params=[pytest.param(machine, id=name) for name, machine in _MACHINES.items()])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabCluster]:
    """A cluster of two hosts of this kind. The first test deploys an app with two replicas."""
    machine: Machine = request.param
    if machine.release.suite and (reason := why_no_releases()):
        pytest.skip(reason)
    lab = Lab(
        2,
        release=machine.release,
        network=machine.network,
        place=fresh_place(machine.inside),
        dockerd_args=_PLAIN_DOCKER,
    )
    with lab, LabCluster(lab, data_dir=tmp_path_factory.mktemp("machine")) as cluster:
        failures = request.session.testsfailed
        yield cluster
        if request.session.testsfailed > failures:
            print(cluster.log_tails())


def _wait_reachable(cluster: LabCluster, check: Callable[..., Iterator[str]]) -> None:
    """Waits until `check` finds no failure."""
    found: list[str] = ["not checked"]

    def all_reached() -> bool:
        found[:] = check(cluster, cluster.wait_running(1, "web", 2, timeout_s=_TIMEOUT_S))
        return not found

    try:
        wait_until(all_reached, _TIMEOUT_S, "a reachable app", errors=NOT_YET)
    except AssertionError as error:
        raise AssertionError(f"{error}: {found}") from error


def _wait_between(cluster: LabCluster) -> set[str]:
    """Waits until containers reach each other, or nodes report why they cannot. Returns these reasons."""

    def reasons() -> set[str]:
        nodes = cluster.get(1, "/overlay")["nodes"]
        messages = {node["overlay_message"] for node in nodes if node["overlay_status"] != "connected"}
        return messages - {None, ""}

    def settled() -> bool:
        containers = cluster.wait_running(1, "web", 2, timeout_s=_TIMEOUT_S)
        return not list(reached.between(cluster, containers)) or bool(reasons())

    wait_until(settled, _TIMEOUT_S, "containers that reach each other, or the reason", errors=NOT_YET)
    return reasons()


def test_a_deploy_runs_on_every_node(site: LabCluster) -> None:
    containers = reached.deploy_web(site, 2)
    assert {each["node_id"] for each in containers} == {node.name for node in site.nodes}


def test_a_published_port_is_reachable_through_every_node(site: LabCluster) -> None:
    """Clients outside of the cluster reach all replicas through every node."""
    _wait_reachable(site, reached.published)


def test_containers_reach_each_other_by_name(site: LabCluster) -> None:
    """Containers resolve and reach each other, or `overlay ls` reports why they cannot."""
    if reasons := _wait_between(site):
        pytest.xfail("; ".join(sorted(reasons)))


def test_exec_works_through_every_node(site: LabCluster) -> None:
    """Runs a command in each container, through every node."""
    for container in site.containers(1, "web"):
        for number in site.numbers:
            done = site.cli(number, "container", "exec", container["id"], "--", "sh", "-c", "echo out; exit 3")
            assert (done.stdout, done.returncode) == ("out\n", 3), done.stderr


def test_container_settings_are_applied(site: LabCluster) -> None:
    """Engines translate the settings of containers in different ways."""
    script = (
        "touch /new || echo strict; grep CapEff /proc/self/status; id -u; ulimit -n; cat /proc/sys/net/core/somaxconn"
    )
    site.deploy(
        1,
        "strict",
        1,
        entrypoint=["sh", "-c"],
        command=[f"{script}; grep node /etc/hosts; exec sleep 3600"],
        user="99:98",
        read_only=True,
        cap_drop=["all"],
        security_opt=["no-new-privileges", "systempaths=unconfined"],
        ulimits={"nofile": 128, "nproc": 500},
        sysctls={"net.core.somaxconn": "77"},
        extra_hosts={"node": "host-gateway"},
        logging={"max_size": "1M", "max_files": 1},
    )
    wait_until(lambda: "node" in site.cli(1, "app", "logs", "strict").stdout, _TIMEOUT_S, "the last line")
    lines = [line.partition(" | ")[2] for line in site.cli(1, "app", "logs", "strict").stdout.splitlines()]
    assert {"strict", "CapEff:\t0000000000000000", "99", "128", "77"} <= set(lines)
    assert any(re.fullmatch(r"[0-9.]+\s+node", line) for line in lines), lines


def test_an_update_replaces_all_containers(site: LabCluster) -> None:
    before = {each["id"] for each in site.containers(1, "web")}
    done = site.cli(1, "app", "update", "web", "--env", "VERSION=2")
    assert done.returncode == 0, done.stdout + done.stderr
    wait_until(lambda: site.get(1, "/apps/web")["deployment_id"] is None, _TIMEOUT_S, "the end of the rollout")
    assert before.isdisjoint(each["id"] for each in site.wait_running(1, "web", 2))
    _wait_reachable(site, reached.published)


def _wait_secret(cluster: LabCluster) -> None:
    """Waits until all containers of `vault` have their secret, as a file and as a variable."""

    def read() -> set[str]:
        found = cluster.wait_running(1, "vault", 2, timeout_s=_TIMEOUT_S)
        script = "cat /run/secrets/password /etc/password.conf; echo $PASSWORD"
        runs = (cluster.cli(1, "container", "exec", each["id"], "--", "sh", "-c", script) for each in found)
        return {done.stdout + done.stderr for done in runs}

    wait_until(lambda: read() == {"correcthorsecorrect\n"}, _TIMEOUT_S, "the secret", errors=NOT_YET)


def test_a_secret_reaches_the_container(site: LabCluster) -> None:
    """It is there after the restarts below, too, although it is only in memory."""
    site.post(1, "/security/secrets/create", {"name": "password", "value": "correct"})
    site.post(1, "/config-files", {"name": "password.conf", "content": "horse"})
    secrets = [{"name": "password", "mode": "0400"}, {"name": "password", "env": "PASSWORD"}]
    configs = [{"name": "password.conf", "target": "/etc/password.conf"}]
    site.deploy(1, "vault", 2, secrets=secrets, configs=configs)
    _wait_secret(site)


def _wait_sidecar(cluster: LabCluster) -> None:
    """Waits until the sidecar of each replica reads its main container at localhost."""

    def output(*command: str) -> str:
        return cluster.cli(1, "container", "exec", *command).stdout.strip()

    def read() -> bool:
        found = [each["id"] for each in cluster.wait_running(1, "pair", 2, timeout_s=_TIMEOUT_S)]
        names = [output(each, "hostname") for each in found]
        url = "http://127.0.0.1:8000/hostname"
        return all(names) and names == [output("-c", "reader", each, "wget", "-qO-", url) for each in found]

    wait_until(read, _TIMEOUT_S, "an answer at localhost", errors=NOT_YET)


def test_a_sidecar_runs(site: LabCluster) -> None:
    reader = {"name": "reader", "image": "busybox:local", "command": ["sleep", "3600"]}
    site.deploy(1, "pair", 2, command=["httpd", "-f", "-p", "8000", "-h", "/etc"], sidecars=[reader])
    _wait_sidecar(site)


def test_apps_survive_an_engine_restart(site: LabCluster) -> None:
    host = site.node(2).host
    host.stop_engine()
    host.start_engine()
    _wait_secret(site)
    _wait_sidecar(site)
    _wait_reachable(site, reached.published)
    _wait_between(site)


def test_apps_survive_a_daemon_restart(site: LabCluster) -> None:
    """The containers keep running."""
    before = {each["engine_id"] for each in site.wait_running(1, "web", 2)}
    node = site.node(2)
    node.signal(signal.SIGTERM)
    node.wait()
    node.start()
    site.wait_ready(site.numbers)
    assert {each["engine_id"] for each in site.wait_running(1, "web", 2)} == before
    _wait_reachable(site, reached.published)


def test_apps_survive_a_reboot(site: LabCluster) -> None:
    site.node(2).host.kill_host()
    site.restart_host(2)
    site.wait_ready(site.numbers)
    _wait_secret(site)
    _wait_sidecar(site)
    _wait_reachable(site, reached.published)
    _wait_between(site)
