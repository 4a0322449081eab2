"""Tests a node from install to uninstall, on Debian 13 with its own kernel and a real firewall.

The hosts of the other tests share this machine's kernel, which may have all modules built in or loaded, and cgroup v1.
The tests of a machine run in this order, and each needs the ones before it. The command line runs on this machine, as
on a laptop.
"""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from runtime.engine.docker.build_step_cgroups import MAX_PROCESSES
from runtime.engine.system_reserve import SLICE, default_reserve
from tests.e2e.installing import ROOT, typed
from tests.e2e.packing import INSTALL, pack_program
from tests.hivemind.manual.parts import read_part
from tests.lab.commands import LabError, run
from tests.lab.disks import System, run_inside
from tests.lab.virtual import VirtualLab, VirtualMachine, why_no_virtual_machines
from tests.support.docker_registry import DockerRegistry
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.virtual, pytest.mark.timeout(3600)]

WAIT_S = 600
DOMAIN = "shop.test"
TRUSTED = "/usr/local/share/ca-certificates/registry.crt /etc/ssl/certs/ca-certificates.crt"
TOOLS = ("git", "nftables", "iptables", "haproxy", "btrfs-progs", "keepalived")
SERVERS = ("web", "db", "guest")
REACHED = {"web": {"web", "db", "guest"}, "db": {"web", "db"}, "guest": {"web", "guest"}}
DOCKERFILE = """\
FROM {base}
RUN echo built >/www/index.html
CMD ["httpd", "-f", "-p", "80", "-h", "/www"]
"""
COMPOSE = """\
x-server: &server
  image: {base}
  command: [sh, -c, "echo up >/www/index.html && exec httpd -f -p 80 -h /www"]
  stop_grace_period: 1s
services:
  web:
    build: .
    stop_grace_period: 1s
    ports: ["8080:80"]
    networks: [front, back]
    labels:
      - traefik.http.routers.web.rule=Host(`{domain}`)
      - traefik.http.routers.web.tls=true
      - traefik.http.services.web.loadbalancer.server.port=80
  db:
    <<: *server
    networks: [back]
    volumes: ["data:/data"]
    mem_limit: 64m
  guest:
    <<: *server
    networks: [front]
networks:
  front:
  back:
volumes:
  data:
"""
MIB = 2**20
HELD_MIB, LIMIT_MIB, LIMIT_PIDS, LIMIT_CORES = 24, 64, 30, 0.25
LOAD = f"""\
services:
  busy:
    image: {{base}}
    command:
      - sh
      - -c
      - |
        (for each in `seq {2 * LIMIT_PIDS}`; do sleep 120 & done; wait)
        kill -KILL -1; sleep 1
        dd if=/dev/zero bs={HELD_MIB}M count=1 | while :; do echo . >>/data/log; done
    stop_grace_period: 0s
    volumes: ["data:/data"]
    mem_limit: {LIMIT_MIB}m
    pids_limit: {LIMIT_PIDS}
    cpus: {LIMIT_CORES}
volumes:
  data:
x-hivemind:
  backup: {{{{max_freeze: 60s, images: false}}}}
"""
"""A service that reaches its process limit once, and then holds memory and writes as fast as its CPU limit allows."""


@dataclass(frozen=True)
class Setup:
    """
    Attributes:
        docker: the major version of the engine.
        enable: the command that turns the firewall on, now and at each boot.
        program: the firewall's command, with which the manual's example begins.
        reload: the command that replaces all rules of the firewall.
    """

    system: System
    docker: int
    enable: str
    program: str
    reload: str


SETUPS = {
    # The installer brings Docker and the tools.
    "ufw": Setup(
        System(installed=("ufw",), downloaded=("docker.io", "docker-cli", *TOOLS)),
        docker=26,
        enable="ufw --force enable",
        program="ufw",
        reload="ufw reload",
    ),
    # Unlike Docker 26, this one does not load br_netfilter.
    "firewalld": Setup(
        System(installed=("firewalld", *TOOLS), newer=("docker.io",)),
        docker=28,
        enable="systemctl enable --now firewalld",
        program="firewall-cmd",
        reload="firewall-cmd --reload",
    ),
}


@dataclass
class Node:
    setup: Setup
    machine: VirtualMachine
    registry: DockerRegistry
    folder: Path

    def hivemind(self, *arguments: str) -> str:
        """Runs the command line on this machine, in the project's folder. Raises LabError."""
        environment = {
            "HOME": str(self.folder),
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT),
            "HIVEMIND_SERVER": f"http://{self.machine.address}:4483",
        }
        argv = [sys.executable, "-m", "hivemind", *arguments]
        done = subprocess.run(argv, cwd=self.folder / "shop", env=environment, capture_output=True, text=True)
        if done.returncode != 0:
            raise LabError(f"hivemind {shlex.join(arguments)}: {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout.strip()

    def read(self, *arguments: str):
        return json.loads(self.hivemind(*arguments, "-o", "json"))

    def execute(self, service: str, script: str) -> str:
        return self.hivemind("exec", "-n", "shop", service, "sh", "-c", script)

    def find_cgroup(self, stack: str) -> str:
        """Returns the cgroup directory of a stack's only container."""
        (container,) = self.read("ps", "-n", stack)
        return f"/sys/fs/cgroup/{SLICE}/docker-{container['engine_id']}.scope"

    def read_counter(self, file: str, name: str) -> int:
        """Returns a number from a cgroup file with lines such as `max 3`."""
        return int(dict(line.split() for line in self.machine.shell(f"cat {file}").splitlines())[name])

    def run_doctor_check(self, check: str) -> list[dict[str, str]]:
        """Returns the findings of one check."""
        findings = json.loads(self.machine.shell("hivemind doctor -o json", check=False))
        print(*findings, sep="\n")
        return [each for each in findings if each["check"] == check]


@pytest.fixture(scope="module", params=SETUPS)
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    if reason := why_no_virtual_machines():
        pytest.skip(reason)
    failures = request.session.testsfailed
    for node in boot(SETUPS[request.param], tmp_path_factory.mktemp(request.param)):
        yield node
        if request.session.testsfailed > failures:
            # An interrupted run has stopped the machine, and an error here would suppress the report of its failures.
            try:
                print(node.machine.shell("journalctl --no-pager -n 200 -u hivemind -u docker", check=False))
            except LabError as error:
                print(f"no journal: {error}")


def boot(setup: Setup, folder: Path) -> Iterator[Node]:
    def prepare(root: Path) -> None:
        pack_program(root, folder)
        # This installs only the command line. The machine is spared the compiling of its modules.
        run_inside(root, *INSTALL.split())

    (folder / "shop").mkdir()
    with (
        VirtualLab(1, setup.system, prepare) as lab,
        DockerRegistry(folder, tokens=True, tls=True, address=lab.place.observer) as registry,
    ):
        certificate = shlex.quote(registry.certificate.read_text())
        lab.machine(1).shell(f"echo {certificate} | tee -a {TRUSTED}")
        yield Node(setup, lab.machine(1), registry, folder)


def test_installation_works_behind_the_firewall(node: Node) -> None:
    machine = node.machine
    assert machine.shell("stat -f -c %T /sys/fs/cgroup") == "cgroup2fs"
    assert machine.shell("grep CONFIG_BRIDGE_NETFILTER= /boot/config-$(uname -r)").endswith("=m")
    assert machine.shell("ls /proc/sys/net/bridge", check=False) == ""
    machine.shell(node.setup.enable)
    machine.shell(f"{INSTALL} --found")
    assert f"version {node.setup.docker}." in machine.shell("dockerd --version")


def test_doctor_reports_the_closed_ports_until_the_commands_of_the_manual_open_them(node: Node) -> None:
    machine = node.machine
    assert "drops 4483/tcp" in str(node.run_doctor_check("firewall"))
    with pytest.raises(LabError):
        run(["curl", "-sS", "--noproxy", "*", "--connect-timeout", "5", f"http://{machine.address}:4483/api/health"])

    page = read_part("requirements")
    (commands,) = re.findall(rf"```sh\n({node.setup.program} .*?)```", page, re.DOTALL)
    machine.shell("set -e\n" + commands.replace("10.0.0.0/24", f"{machine.address.rpartition('.')[0]}.0/24"))
    # The rules admit only some addresses, and a single machine does not know who will connect.
    assert all(each["level"] == "ok" or "admit only" in each["text"] for each in node.run_doctor_check("firewall"))
    assert [each["level"] for each in node.run_doctor_check("isolation")] == ["ok"]
    password = typed(machine, "journalctl -u hivemind | grep password").split()[-1]
    node.hivemind("login", "--password", password)
    typed(machine, "hivemind login", login=f"login --password {password}")


def test_a_project_is_built_from_an_image_of_a_registry_with_tokens(node: Node) -> None:
    # No other service pulls the base of the build.
    base, other = (node.registry.put_image(f"library/{name}:1", env={"NAME": name}) for name in ("base", "other"))
    (node.folder / "shop/Dockerfile").write_text(DOCKERFILE.format(base=base))
    (node.folder / "shop/compose.yaml").write_text(COMPOSE.format(base=other, domain=DOMAIN))
    node.hivemind("stack", "deploy")
    assert ("", ["repository:library/base:pull"]) in node.registry.tokens.asked
    wait_for_page(f"http://{node.machine.address}:8080/")
    assert node.execute("db", "echo kept >/data/file && cat /sys/fs/cgroup/memory.max") == str(64 * 2**20)


def test_the_kernel_enforces_the_limits_of_a_container(node: Node) -> None:
    (file := node.folder / "load.yaml").write_text(LOAD.format(base=node.registry.put_image("library/load:1")))
    node.hivemind("stack", "deploy", "-f", str(file), "load")
    group = node.find_cgroup("load")
    limits = node.machine.shell(f"cd {group} && cat memory.max pids.max cpu.max").split()
    assert limits == [str(LIMIT_MIB * MIB), str(LIMIT_PIDS), str(round(LIMIT_CORES * 100_000)), "100000"]
    wait_until(lambda: node.read_counter(f"{group}/pids.events", "max"), WAIT_S, "a refused fork", poll_s=2)
    wait_until(lambda: node.read_counter(f"{group}/cpu.stat", "nr_throttled"), WAIT_S, "throttling", poll_s=2)


def test_usage_is_read_from_the_cgroup(node: Node) -> None:
    group = node.find_cgroup("load")
    wait_until(lambda: node.read_counter(f"{group}/memory.stat", "anon") >= HELD_MIB * MIB, WAIT_S, "dd", poll_s=2)

    def is_plausible(cores: float | None, memory_bytes: float | None) -> bool:
        return 0 < (cores or 0) < 2 * LIMIT_CORES and HELD_MIB * MIB <= (memory_bytes or 0) < LIMIT_MIB * MIB

    def read_current() -> list[dict[str, float]]:
        rows = [each["metrics"] for each in node.read("stats", "-n", "load")]
        # Rows without a limit come from the history, when the engine responds too late.
        return [each for each in rows if each["memory_limit"] == LIMIT_MIB * MIB]

    def read_history() -> list[tuple[float | None, float | None]]:
        series = node.read("api", "GET", "/history?app=load/busy&step=15s")["data"]["series"]
        return [sample for each in series for sample in zip(each["cpu"], each["memory"], strict=True)]

    wait_until(
        lambda: any(is_plausible(each["cpu_usage"] / 100, each["memory_usage"]) for each in read_current()),
        WAIT_S,
        lambda: f"the current usage: {node.read('stats', '-n', 'load')}",
        poll_s=5,
    )
    wait_until(
        lambda: any(is_plausible(*sample) for sample in read_history()),
        WAIT_S,
        lambda: f"the usage history: {read_history()}",
        poll_s=5,
    )


def wait_for_writes(node: Node) -> None:
    before = node.hivemind("exec", "-n", "load", "busy", "wc", "-c", "/data/log")
    wait_until(lambda: node.hivemind("exec", "-n", "load", "busy", "wc", "-c", "/data/log") != before, WAIT_S, poll_s=2)


def test_a_backup_freezes_the_writer_and_thaws_it(node: Node) -> None:
    (passphrase := node.folder / "passphrase").write_text("a long enough passphrase")
    node.machine.shell("mkdir /srv/backups")
    schedules = ("--schedule", "off", "--verify-schedule", "off")
    node.hivemind("backup", "init", "/srv/backups", "--passphrase-file", str(passphrase), *schedules)
    # A backup reports this method only if the kernel confirmed the freeze.
    assert [each["consistency"] for each in node.read("backup", "run", "load")] == ["frozen"]
    assert node.read_counter(f"{node.find_cgroup('load')}/cgroup.events", "frozen") == 0
    wait_for_writes(node)


def test_the_next_daemon_ends_a_freeze_after_the_whole_service_was_killed(node: Node) -> None:
    group = node.find_cgroup("load")
    node.machine.shell(f"echo 1 >{group}/cgroup.freeze")
    wait_until(lambda: node.read_counter(f"{group}/cgroup.events", "frozen"), WAIT_S, "the freeze", poll_s=1)
    node.machine.shell("echo 1 >/sys/fs/cgroup$(systemctl show -P ControlGroup hivemind)/cgroup.kill")
    wait_until(lambda: not node.read_counter(f"{group}/cgroup.events", "frozen"), WAIT_S, "the thaw", poll_s=2)
    assert wait_until(lambda: node.find_cgroup("load"), WAIT_S, "the API", poll_s=2, errors=(LabError,)) == group
    wait_for_writes(node)


def test_the_busy_stack_is_removed(node: Node) -> None:
    """A test of its own, because the stack's load would fail the later tests if an earlier failure had left it."""
    node.hivemind("stack", "rm", "load", "--volumes")


def test_the_steps_of_a_build_are_limited(node: Node) -> None:
    # The daemon limits a step after it has started, and writes this file last.
    wait = f"until grep -qx {MAX_PROCESSES} /sys/fs/cgroup/pids.max; do sleep 1; done"
    step = f"timeout {WAIT_S} sh -c '{wait}' && ! grep max /sys/fs/cgroup/memory.max /sys/fs/cgroup/cpu.max"
    (folder := node.folder / "limited").mkdir()
    (folder / "Dockerfile").write_text(f"FROM {node.registry.put_image('library/load:1')}\nRUN {step}\n")
    node.hivemind("image", "build", "-t", "limited:1", str(folder))


def run_until_killed(node: Node, name: str, size_mib: int, *options: str) -> str:
    """Runs an app that allocates `size_mib`, deletes it when it has failed, and returns its container's message.

    systemd removes a cgroup with its last process, and containerd may not have read the kill from it by then. So a
    shell stays until Docker knows of the kill.
    """
    hog = f"dd if=/dev/zero of=/dev/null bs={size_mib}M count=1"
    script = f"{hog}; code=$?; until [ -e /end ]; do sleep 1; done; exit $code"
    image = node.registry.put_image("library/load:1")
    node.hivemind("run", "--name", name, "--restart", "no", *options, image, "--", "sh", "-c", script)
    (engine_id,) = (each["engine_id"] for each in node.read("ps") if each["app"] == name)

    def read_state() -> dict[str, object]:
        inspect = f"curl -fsS --unix-socket /run/docker.sock http://docker/containers/{engine_id}/json"
        return json.loads(node.machine.shell(inspect))["State"]

    def list_messages() -> list[str]:
        return [each["message"] for each in node.read("ps", "-a") if (each["app"], each["status"]) == (name, "failed")]

    wait_until(lambda: read_state()["OOMKilled"], WAIT_S, "the kill", poll_s=2)
    node.machine.shell(f"touch /proc/{read_state()['Pid']}/root/end")
    (message,) = wait_until(list_messages, WAIT_S, lambda: node.hivemind("ps", "-a"), poll_s=5)
    node.hivemind("app", "rm", name)
    return message


def list_memory_alerts(node: Node) -> list[str]:
    return [
        each["message"]
        for each in node.read("api", "GET", "/alerts")["data"]["alerts"]
        if each["kind"] == "out-of-memory"
    ]


def test_an_oom_kill_at_the_limit_of_a_container_is_reported(node: Node) -> None:
    message = run_until_killed(node, "limited", 2 * LIMIT_MIB, "--memory-limit", f"{LIMIT_MIB}Mi")
    assert message.startswith("killed: it ran out of memory")
    assert list_memory_alerts(node) == []


def test_an_oom_kill_at_the_limit_of_all_containers_raises_an_alert_and_spares_the_rest(node: Node) -> None:
    machine = node.machine
    total = int(machine.shell("grep MemTotal /proc/meminfo").split()[1]) * 1024
    limit = int(machine.shell(f"cat /sys/fs/cgroup/{SLICE}/memory.max"))
    assert limit == pytest.approx(total - default_reserve("memory", total), abs=MIB)
    list_pids = "systemctl show -P MainPID hivemind docker && pgrep -x httpd --parent $(pgrep -d, containerd-shim)"
    before = machine.shell(list_pids)

    message = run_until_killed(node, "unlimited", limit // MIB + LIMIT_MIB)
    assert message.startswith("killed: the node ran out of memory for containers")
    (alert,) = wait_until(lambda: list_memory_alerts(node), WAIT_S, "the alert", poll_s=5)
    assert re.match(r"the containers of node \S+ together ran out of memory", alert)
    assert machine.shell(list_pids) == before


def wait_for_page(*curl: str) -> None:
    def answers() -> bool:
        return run(["curl", "-fsS", "--noproxy", "*", "--max-time", "30", *curl]) == "built"

    wait_until(answers, WAIT_S, curl[-1], poll_s=2, errors=(LabError,))


def check_networks(node: Node) -> None:
    """Each container connects to each server, by its name, its address and its virtual address."""
    addresses = {each["app"]: each["ip_address"] for each in node.read("ps", "-n", "shop")}
    virtual = {each["name"]: each["virtual_ip"] for each in node.read("service", "ls", "-n", "shop")}
    ways = {server: (server, addresses[server], virtual[server]) for server in SERVERS}
    assert len({way for each in ways.values() for way in each}) == 9
    ask = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 10 {0} 80 2>/dev/null | grep -q '200 OK' && echo {0} &"
    script = " ".join(ask.format(way) for each in ways.values() for way in each) + " wait"
    found = {client: set(node.execute(client, script).split()) for client in SERVERS}
    assert found == {client: {way for server in REACHED[client] for way in ways[server]} for client in SERVERS}


def check_domain(node: Node) -> None:
    ca = node.folder / "ca.pem"
    if not ca.exists():
        ca.write_text(node.machine.shell("hivemind admin ca") + "\n")
    ports = [word for port in (80, 443) for word in ("--resolve", f"{DOMAIN}:{port}:{node.machine.address}")]
    wait_for_page("--cacert", str(ca), *ports, f"https://{DOMAIN}/")


def test_networks_isolate_and_virtual_addresses_respond_within_the_node(node: Node) -> None:
    check_networks(node)


def test_the_domain_responds_with_a_certificate_of_the_cluster(node: Node) -> None:
    check_domain(node)


def test_everything_works_after_a_reload_of_the_firewall(node: Node) -> None:
    node.machine.shell(node.setup.reload)
    wait_for_page(f"http://{node.machine.address}:8080/")
    check_domain(node)
    check_networks(node)


def test_everything_recovers_after_a_reboot(node: Node) -> None:
    node.machine.reboot()
    assert node.machine.shell("systemctl --failed --no-legend") == ""
    wait_for_page(f"http://{node.machine.address}:8080/")
    check_domain(node)
    for service in SERVERS:
        wait_until(lambda each=service: node.execute(each, "echo up"), WAIT_S, service, poll_s=2, errors=(LabError,))
    check_networks(node)
    assert node.execute("db", "cat /data/file") == "kept"


def test_the_uninstall_leaves_nothing_behind(node: Node) -> None:
    machine = node.machine
    node.hivemind("stack", "rm", "shop", "--volumes")
    # The node deletes the data after the containers have stopped. The uninstall never deletes Docker's volumes.
    wait_until(lambda: "hivemind" not in machine.shell("ls /var/lib/docker/volumes"), WAIT_S, "the deletion", poll_s=2)
    words = node.hivemind("cluster", "token", "--command").split()
    command = "curl -fsSk --pinnedpubkey PIN https://FIRST:4483/install | sh -s -- --uninstall"
    pin = words[words.index("--pinnedpubkey") + 1]
    typed(machine, command, PIN=pin, FIRST=machine.address, **{"--uninstall": "--purge"})
    lists = {
        "files": "find /etc /usr/local /var/lib -maxdepth 3 -iname '*hivemind*'",
        "processes": "ps -eo args | grep -i '[h]ivemind'",
        "containers": "ls /var/lib/docker/containers",
        "links": "ip -o link | grep hivemind",
        "rules": "(nft list tables; iptables-save) | grep -i hivemind",
        "mounts": "grep hivemind /proc/mounts",
    }
    left = {kind: machine.shell(listing, check=False) for kind, listing in lists.items()}
    assert left == dict.fromkeys(lists, "")
