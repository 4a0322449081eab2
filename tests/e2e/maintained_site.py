"""A site with every protection, and the maintenance that administrators do on its hosts.

The site has a managed PostgreSQL with a synchronous standby, a fence and a WAL archive. Each node also runs a web
server with a domain, a memory limit and no restart policy.
"""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from runtime.engine.cgroups import Cgroups
from runtime.engine.system_reserve import GROUP
from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site
from tests.e2e.floating_site import DOMAIN, fetch
from tests.e2e.lab_cluster import LabNode
from tests.e2e.managed_postgres import Postgres, open_postgres_site
from tests.lab.commands import LabError, process_name, send_signal
from tests.lab.host import Host
from tests.support.images import busybox_archive
from tests.support.postgres_images import make_archive
from tests.support.waiting import wait_until

MAJOR = 15
_MEMORY_BYTES = 64 << 20
_COMPOSE = f"""
services:
  front:
    image: busybox:local
    command: [sh, -c, "trap 'exit 0' TERM; busybox httpd -f -p 8000 -h /etc & wait"]
    deploy: {{mode: global}}
    mem_limit: {_MEMORY_BYTES}
    x-hivemind: {{routes: ["http://{DOMAIN}=8000"]}}
"""
_READ_LIMIT = "cat /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
_NOT_OF_THE_SERVICE = ("tini", "sleep", "dockerd", "docker-proxy", "containerd", "runc")


@contextmanager
def open_maintained_site(folder: Path) -> Iterator[MaintainedSite]:
    with open_postgres_site(folder / "cluster", MAJOR, options=["--pool-max-size", "2Gi"]) as hosts:
        try:
            yield MaintainedSite(hosts, folder)
        except BaseException:
            print(hosts.cluster.log_tails(60))
            raise


class MaintainedSite:
    def __init__(self, hosts: Site, folder: Path) -> None:
        self.cluster = hosts.cluster
        self._hosts = hosts
        self._rows = 0
        (folder / "compose.yaml").write_text(_COMPOSE)
        done = self.cluster.cli(1, "stack", "deploy", "shop", "-f", str(folder / "compose.yaml"), timeout_s=WAIT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        self._database = Postgres(hosts, MAJOR, hosts.take_port())
        hosts.deploy(self._database, node=2, copies=2)
        (folder / "backups").mkdir()
        self._database.schedule({"type": "directory", "path": str(folder / "backups")})
        self._combined_limits = self._read_combined_limits()
        assert None not in self._combined_limits
        self.wait_protected()

    def find_writer(self) -> LabNode:
        return self.cluster.node(self._database.wait_synchronous()[0])

    def find_standby(self) -> LabNode:
        return self.cluster.node(self._database.wait_synchronous()[1])

    def wait_failover(self, node: LabNode) -> None:
        """Wait until the database has left `node`, whose daemon is down."""
        self._hosts.away.add(node.number)
        wait_until(
            lambda: self._database.read_replication()["writer"] != node.name, WAIT_S, "a failover", errors=NOT_YET
        )
        self._hosts.away.clear()

    def wait_protected(self) -> None:
        """Wait until services, routes, limits, synchronous replication, the fence and the archive work."""
        self.cluster.wait_ready(self.cluster.numbers)
        for check in (
            self._check_services,
            self._check_routes,
            self._check_overlay,
            self._check_commits,
            self._check_replication,
            self._check_archive,
            self._check_status,
        ):
            self._wait_passing(check)
        assert self._read_combined_limits() == self._combined_limits

    def _wait_passing(self, check: Callable[[], None]) -> None:
        failure = ""

        def passes() -> bool:
            nonlocal failure
            try:
                check()
            except (AssertionError, LabError, *NOT_YET) as error:
                failure = repr(error)
                return False
            return True

        wait_until(passes, WAIT_S, lambda: f"{check.__name__}: {failure}", poll_s=0.5)

    def _check_services(self) -> None:
        for node in map(self.cluster.node, self.cluster.numbers):
            listed = self._hosts.call("GET", "/containers?namespace=shop")["containers"]
            own = [each for each in listed if each["node_id"] == node.name]
            assert [each["status"] for each in own] == ["running"], own
            assert int(node.host.docker("exec", own[0]["engine_id"], "sh", "-c", _READ_LIMIT)) == _MEMORY_BYTES

    def _check_routes(self) -> None:
        """Each node's proxy reaches the web servers of all nodes."""
        count = len(self.cluster.nodes)
        for node in self.cluster.nodes:
            hostnames = {fetch(node.address, 80, timeout_s=2) for _ in range(2 * count)}
            assert len(hostnames) == count, f"{node.name} reaches {hostnames}"

    def _check_overlay(self) -> None:
        """Also fails while the engine's own packet rules are missing."""
        for node in self.cluster.nodes:
            network = self._hosts.call("GET", f"/nodes/{node.name}")["network"]
            assert network["overlay_status"] == "connected", network

    def _check_commits(self) -> None:
        """Each node's published port takes a commit, and the application finds the database by its name."""
        for node in self.cluster.nodes:
            self._rows += 1
            session = self._database.connect(node.address)
            try:
                session.insert(self._rows)
            finally:
                session.close()
        self._database.wait_connected()

    def _check_replication(self) -> None:
        node = self.find_writer()
        state = self._database.query(node.address, "SELECT sync_state FROM pg_stat_replication")
        assert "sync" in state, state
        assert self._database.read_replication()["fenced"]
        details = node.inspect(self._hosts.find_container(self._database)[1]["engine_id"])
        assert details
        tables = node.host.exec("nsenter", "-n", "-t", str(details["State"]["Pid"]), "nft", "list", "tables")
        assert "hivemind_fence" in tables

    def _check_archive(self) -> None:
        now_s = time.time()
        self._check_commits()

        def is_archived() -> bool:
            # A dry run sends the WAL at once.
            self._database.call("POST", "/databases/db/restore", {"to": "latest", "dry_run": True})
            return any(last_s >= now_s for _, last_s in self._database.list_ranges())

        wait_until(is_archived, 15, self._database.describe, poll_s=1.0)

    def _check_status(self) -> None:
        health = self._hosts.call("GET", "/health")
        assert health["status"] == "healthy", (health, self._hosts.call("GET", "/alerts"))

    def _read_combined_limits(self) -> list[int | None]:
        groups = (f"{self.cluster.lab.place.prefix}/{host.name}/{GROUP}" for host in self.cluster.lab.hosts)
        return [Cgroups().read_limit(controller, group) for group in groups for controller in ("memory", "pids")]


def _list_host_processes(host: Host) -> list[int]:
    """Return the host's processes that are in no container."""
    namespace, found = os.readlink(f"/proc/{host.init_pid()}/ns/pid"), []
    for pid in host.all_pids():
        with suppress(FileNotFoundError, ProcessLookupError):
            if os.readlink(f"/proc/{pid}/ns/pid") == namespace:
                found.append(pid)
    return found


def _end_processes(host: Host, pids: list[int], number: signal.Signals) -> None:
    assert pids
    for pid in pids:
        send_signal(pid, number)
    # A process stays in the host's cgroup until its last thread has ended, and the lab would not start another.
    wait_until(lambda: set(pids).isdisjoint(host.all_pids()), WAIT_S, f"the end of {pids}")


def list_postmasters(node: LabNode) -> set[int]:
    """Return the main processes of the PostgreSQL servers on the node's host."""
    pids, found = node.host.pids("postgres"), set()
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            found |= set() if psutil.Process(pid).ppid() in pids else {pid}
    return found


def restart_docker(node: LabNode) -> None:
    node.host.stop_engine()
    node.host.start_engine()


def kill_docker(node: LabNode) -> None:
    node.host.kill_engine()
    node.host.start_engine()


def restart_containerd(node: LabNode) -> None:
    _end_processes(node.host, node.host.pids("containerd"), signal.SIGTERM)
    node.host.start_engine()


def kill_containerd(node: LabNode) -> None:
    _end_processes(node.host, node.host.pids("containerd"), signal.SIGKILL)
    node.host.start_engine()


def stop_haproxy(node: LabNode) -> None:
    _end_processes(node.host, node.host.pids("haproxy"), signal.SIGTERM)


def kill_haproxy(node: LabNode) -> None:
    _end_processes(node.host, node.host.pids("haproxy"), signal.SIGKILL)


def flush_firewall(node: LabNode) -> None:
    node.host.reload_firewall()


def prune_docker(node: LabNode) -> None:
    """Restart Docker first, so that there are stopped containers and an unused network to remove."""
    restart_docker(node)
    node.host.docker("system", "prune", "--force")


def prune_networks(node: LabNode) -> None:
    """The stopped containers stay, and refer to a network that is gone."""
    restart_docker(node)
    node.host.docker("network", "prune", "--force")


def prune_docker_with_images(node: LabNode) -> None:
    """The lab has no registry, so the site's images are loaded again. Hivemind's own images are not."""
    restart_docker(node)
    node.host.docker("system", "prune", "--all", "--force")
    for archive in (busybox_archive(), make_archive(MAJOR)):
        node.host.engine.load_image(archive)


def kill_service(node: LabNode) -> None:
    """Kill the daemon and all that it has started, as `systemctl kill` does."""
    pids = _list_host_processes(node.host)
    _end_processes(
        node.host, [pid for pid in pids if not process_name(pid).startswith(_NOT_OF_THE_SERVICE)], signal.SIGKILL
    )
    node.wait()


def kill_service_and_engine(node: LabNode) -> None:
    """Only the containers and their shims survive."""
    kill_service(node)
    node.host.kill_engine()
    kill_containerd(node)


def kill_service_during_freeze(node: LabNode) -> None:
    """Leave all containers frozen, and check that the next daemon thaws all but the one that a person has paused."""
    kill_service(node)
    paused = node.host.docker("ps", "--quiet", "--no-trunc", "--filter", "name=front").strip()
    node.host.docker("pause", paused)
    switches = {
        each: _find_freezer_file(node, each) for each in node.host.docker("ps", "--quiet", "--no-trunc").split()
    }
    for switch in switches.values():
        switch.write_text("FROZEN" if switch.suffix == ".state" else "1")

    def list_frozen() -> list[str]:
        frozen = []
        for engine_id, switch in switches.items():
            # After a failover, the daemon removes the database's container.
            with suppress(OSError):
                frozen += [engine_id] * (switch.read_text().strip() not in ("0", "THAWED"))
        return frozen

    assert len(list_frozen()) > 1
    node.start()
    wait_until(lambda: list_frozen() == [paused], WAIT_S, lambda: f"only {paused} frozen, not {list_frozen()}")
    node.host.docker("unpause", paused)


def _find_freezer_file(node: LabNode, engine_id: str) -> Path:
    root = Path(f"/proc/{node.host.init_pid()}/root/sys/fs/cgroup")
    if (root / "freezer").exists():
        return root / "freezer" / GROUP / engine_id / "freezer.state"
    return root / GROUP / engine_id / "cgroup.freeze"


Event = Callable[[LabNode], None]
EVENTS: tuple[Event, ...] = (
    restart_docker,
    kill_docker,
    restart_containerd,
    kill_containerd,
    stop_haproxy,
    kill_haproxy,
    flush_firewall,
    prune_docker,
    prune_networks,
    prune_docker_with_images,
    kill_service,
    kill_service_and_engine,
    kill_service_during_freeze,
)
