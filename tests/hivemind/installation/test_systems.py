"""Tests the install script on simulated supported and unsupported systems."""

import os
import re
import stat
import subprocess
from functools import partial

import pytest

from hivemind.config import load
from hivemind.installation import interpreter, unpack
from hivemind.installation.script import script
from hivemind.machine import doctor_findings
from tests.hivemind.installation.machines import Machine, pack_program
from tests.tidy.sources import ROOT

pytestmark = pytest.mark.slow

SERVICE = "hivemind admin install-service --config /etc/hivemind/config.yaml"
FOLDER = "usr/local/lib/hivemind"
UNIT = "etc/systemd/system/hivemind.service"
OTHER_ABI = "cpython-315-riscv64-linux-gnu"
soak = partial(pytest.param, marks=pytest.mark.soak)


def assert_succeeded(machine, *options):
    done = machine.run(*options)
    assert done.returncode == 0, done.stderr
    return done.stderr


def list_installed(machine):
    return {change.split()[1] for change in machine.list_changes() if change.startswith("install ")}


@pytest.mark.parametrize(
    ("system", "present", "packages", "engine"),
    [
        soak("Debian 12", [], "python3 docker.io ca-certificates apparmor iptables", "docker.service"),
        ("Debian 13", ["python3"], "docker.io docker-cli ca-certificates apparmor iptables", "docker.service"),
        soak("Ubuntu 24.04", ["python3", "docker.io"], "iptables", "docker.service"),
        ("Fedora 43", ["python3"], "moby-engine iptables-nft", "docker.service"),
        soak("Fedora 43", ["python3", "podman", "moby-engine"], "iptables-nft", "docker.service"),
        ("Rocky 9.7", ["python3", "podman"], "python3.12 iptables-nft", "podman.socket"),
    ],
)
def test_a_new_node_gets_its_packages_and_a_running_engine(system, present, packages, engine, tmp_path):
    machine = Machine(tmp_path, system, present)
    warnings = re.findall("warning: ([^,;]*)", assert_succeeded(machine, "--token", "hm1.a.b"))
    assert warnings == (["with Podman"] if engine == "podman.socket" else [])
    btrfs = [] if system == "Rocky 9.7" else ["btrfs-progs"]
    assert list_installed(machine) == {"git", "nftables", "haproxy", "keepalived", *btrfs, *packages.split()}
    assert machine.list_changes()[-2:] == [f"systemctl enable --now {engine}", SERVICE]
    config = load({}, {}, tmp_path / "etc/hivemind/config.yaml")
    podman = "unix:///run/podman/podman.sock" if engine == "podman.socket" else None
    assert (config.runtime, config.docker_host, config.token) == ("docker", podman, "hm1.a.b")


def test_a_running_docker_outside_the_path_is_preferred_to_podman(tmp_path):
    machine = Machine(tmp_path, "Rocky 9.7", ["podman"])
    machine.write("units/docker.service", "")
    os.mknod(tmp_path / "run/docker.sock", stat.S_IFSOCK)
    assert "systemctl enable --now docker.service" in assert_succeeded(machine, "--found", "--dry-run")


def test_an_engine_that_does_not_start_aborts_the_installation(tmp_path):
    machine = Machine(tmp_path, "Fedora 43")
    machine.write("broken/docker.service", "")
    done = machine.run("--found")
    assert (done.returncode, "docker.service does not start" in done.stderr) == (1, True)
    assert not (tmp_path / FOLDER).exists()


@pytest.mark.parametrize("by_settings", [False, True])
def test_a_node_that_wants_no_engine_gets_none(by_settings, tmp_path):
    machine = Machine(tmp_path, "Rocky 9.7")
    own = str(machine.write("own.yaml", "runtime: 'process'\n"))
    assert_succeeded(machine, *(["--config", own] if by_settings else ["--found", "--no-engine"]))
    assert not [change for change in machine.list_changes() if "enable" in change or "docker" in change]
    assert load({}, {}, tmp_path / "etc/hivemind/config.yaml").runtime == ("process" if by_settings else "auto")


NGINX = 'LISTEN 0 511 0.0.0.0:80 0.0.0.0:* users:(("nginx",pid=7,fd=5))\n'
FAULTS = {
    "expected Linux 5.3 or newer, got 4.19": ("kernel", "4.19.0-27-amd64"),
    "expected systemd 245 or newer, got 239": ("systemd", "systemd 239 (239-82.el8)"),
    "expected 600 MiB of free space in /usr/local, got 90 MiB": ("free", "90"),
    "expected 1024 MiB of free space in /var/lib, got 900 MiB": ("free", "900"),
    "expected port 4483/tcp to be free, but nginx uses it": ("ports/tcp4483", NGINX),
    "expected port 7946/tcp to be free, but dockerd uses it": ("ports/tcp7946", NGINX.replace("nginx", "dockerd")),
    "expected port 7946/udp to be free, but another program": ("ports/udp7946", "UNCONN 0 0 *:7946 *:*\n"),
    "expected Docker from a system package, got its snap": ("var/snap/docker/current", ""),
    "expected Docker 20.10 or newer, got 19.03": ("bin/dockerd", "echo Docker version 19.03.15, build 99e3ed8"),
    "expected Podman 4 or newer, got 3.4": ("bin/podman", "echo podman version 3.4.4"),
    "expected HAProxy 2.6 or newer, got 2.4": ("bin/haproxy", "echo HAProxy version 2.4.22-f8e3218 2023/02/14"),
    "this system offers only haproxy 2.2": ("offers/haproxy", "1:2.2.9-2"),
}


def inject_fault(machine, path, text):
    if path.startswith("bin/"):
        machine.add_program(path.removeprefix("bin/"), text)
    else:
        machine.write(path, text)


@pytest.mark.parametrize("message", FAULTS)
def test_a_failed_preflight_check_is_reported_before_anything_changes(message, tmp_path):
    machine = Machine(tmp_path, "Debian 12")
    inject_fault(machine, *FAULTS[message])
    done = machine.run("--found")
    assert (done.returncode, message in done.stderr) == (1, True), done.stderr
    assert machine.list_changes() == []
    assert not list((tmp_path / "usr/local").iterdir())
    assert not (tmp_path / "etc/hivemind").exists()


@pytest.mark.parametrize(
    ("system", "messages"),
    [
        ("Ubuntu 22.04", ["Python 3.11 or newer, but", "only python3 3.10", "only haproxy 2.4"]),
        ("Rocky 9.7", ["https://docs.docker.com/engine/install/) or Podman, but it is not installed"]),
        ("Alpine", ["expected Python 3.11", "expected Docker", "expected nftables", "expected HAProxy 2.6"]),
    ],
)
def test_a_system_without_the_packages_gets_the_whole_list(system, messages, tmp_path):
    machine = Machine(tmp_path, system)
    done = machine.run("--found")
    assert done.returncode == 1
    assert [text for text in [*messages, f"{system} is not ready"] if text not in done.stderr] == [], done.stderr
    assert machine.list_changes() == []


@pytest.mark.parametrize("is_member", [False, True])
def test_faults_are_only_warnings_for_members_and_with_skipped_checks(is_member, tmp_path):
    machine = Machine(tmp_path, "Debian 12")
    inject_fault(machine, "var/snap/docker/current", "")
    if is_member:
        machine.write(UNIT, "")
    assert "warning: expected Docker from" in assert_succeeded(
        machine, "--found", *([] if is_member else ["--skip-checks"])
    )
    assert machine.list_changes()[-1] == SERVICE


def test_check_only_mode_warns_and_changes_nothing(tmp_path):
    machine = Machine(tmp_path, "Debian 12")
    machine.write("ports/tcp80", NGINX)
    machine.write("lib/modules/6.1.0-28-amd64/modules.dep", "")
    machine.add_program("modprobe", '[ "$2" = vxlan ]')
    output = assert_succeeded(machine, "--check", "--found")
    assert re.findall(r"warning: (?:the kernel lacks the module )?(\w+)", output) == ["br_netfilter", "nginx"]
    assert machine.list_changes() == []


def test_settings_with_other_ports_pass_alongside_a_swarm(tmp_path):
    machine = Machine(tmp_path, "Debian 12")
    machine.write("ports/tcp7946", NGINX)
    assert machine.run("--check", "--config", str(machine.write("own.yaml", "# peer_port: 7947\n"))).returncode == 1
    assert_succeeded(machine, "--check", "--config", str(machine.write("own.yaml", "peer_port: 7947\n")))


def test_the_check_does_not_consume_settings_from_a_pipe(tmp_path):
    machine = Machine(tmp_path, "Debian 12")
    with subprocess.Popen(["echo", "join: 10.0.0.1"], stdout=subprocess.PIPE) as writer:
        assert_succeeded(machine, "--check", "--config", f"/proc/{os.getpid()}/fd/{writer.stdout.fileno()}")
        assert writer.stdout.read() == b"join: 10.0.0.1\n"


def test_the_script_agrees_with_doctor_and_the_unpacker():
    for name, least in (("Docker", doctor_findings.MIN_DOCKER), ("HAProxy", doctor_findings.MIN_HAPROXY)):
        assert f"check_version {name} {least[0]}.{least[1]} " in script()
    assert unpack.NEEDS_PIP == interpreter.NEEDS_PIP
    assert f"-eq {unpack.NEEDS_PIP} ]; then # NEEDS_PIP" in script()


@pytest.mark.parametrize(("system", "package"), [("Debian 12", "python3-pip"), soak("Rocky 9.7", "python3.12-pip")])
def test_another_processor_gets_pip_and_its_own_interpreter_and_libraries(system, package, tmp_path):
    machine = Machine(tmp_path, system)
    machine.write("needs-pip", "")
    (tmp_path / "program.tar").write_bytes(pack_program(OTHER_ABI, {"python/bin/python3": "for another processor"}))
    assert_succeeded(machine)
    assert machine.list_changes()[-2:] == [f"install {package}", "pip quart==0.23.1"]
    assert not list((tmp_path / FOLDER).rglob("quart.py"))


@pytest.mark.parametrize(
    ("broken", "message"),
    [("pip", "must reach PyPI"), ("download", "no route to the channel\nThis machine has no Python")],
)
def test_a_machine_without_internet_gets_an_error_and_no_partial_installation(broken, message, tmp_path):
    machine = Machine(tmp_path, "Debian 12", ["python3", "python3-pip"])
    machine.write(f"broken/{broken}", "")
    (tmp_path / "program.tar").write_bytes(pack_program(OTHER_ABI))
    done = machine.run()
    assert (done.returncode, message in done.stderr) == (1, True), done.stderr
    assert not list((tmp_path / FOLDER).iterdir())


def test_all_users_can_run_a_program_that_was_installed_under_a_strict_umask(tmp_path):
    machine = Machine(tmp_path, "Debian 12", ["python3"])
    folder = tmp_path / FOLDER
    folder.mkdir(mode=0o700, parents=True)
    text = script(str(tmp_path / "program.tar"), "10.0.0.1:7946")
    assert machine.run("--found", text=f"umask 077\n{text}").returncode == 0
    assert [path for path in (folder, *folder.rglob("*")) if not path.stat().st_mode & stat.S_IROTH] == []
    assert not (tmp_path / "etc/hivemind/config.yaml").stat().st_mode & stat.S_IROTH


def test_selinux_labels_are_restored_before_the_service_starts(tmp_path):
    machine = Machine(tmp_path, "Fedora 43")
    machine.add_program("restorecon", 'echo restorecon "$@" >>"$ROOT/changes"')
    assert_succeeded(machine, "--found")
    assert machine.list_changes()[-2:] == [f"restorecon -R /{FOLDER}", SERVICE]


@pytest.fixture
def node_without_python(tmp_path):
    """A node whose program has lost its Python."""
    machine = Machine(tmp_path, "Debian 12", ["python3"])
    assert_succeeded(machine, "--found")
    (tmp_path / FOLDER / "current/python/bin/python3").unlink()
    machine.write("var/lib/hivemind/identity/key", "")
    machine.write("changes", "")
    done = subprocess.run([tmp_path / "usr/local/bin/hivemind", "--version"], capture_output=True, text=True)
    # Status 2 ends systemd's restarts.
    assert (done.returncode, "Install Hivemind again" in done.stderr) == (2, True)
    return machine


def test_installing_the_same_program_again_repairs_it(node_without_python):
    assert_succeeded(node_without_python)
    assert node_without_python.list_changes() == [SERVICE]
    node_without_python.write("active/hivemind.service", "")
    assert_succeeded(node_without_python, "--uninstall")
    assert node_without_python.list_changes()[1:] == [
        "hivemind leave --yes --server https://own",
        "hivemind admin uninstall-service",
    ]


def test_a_program_that_does_not_run_is_uninstalled(node_without_python, tmp_path):
    node_without_python.write("active/hivemind.service", "")
    done = node_without_python.run("--uninstall")
    assert (done.returncode, "install again to repair it" in done.stderr) == (1, True)
    (tmp_path / "active/hivemind.service").unlink()
    assert "does not leave its cluster" in assert_succeeded(node_without_python, "--uninstall")
    assert node_without_python.list_changes() == [
        "systemctl disable --now hivemind.service",
        "systemctl daemon-reload",
    ]
    assert not (tmp_path / UNIT).exists()
    assert not (tmp_path / FOLDER).exists()
    assert (tmp_path / "var/lib/hivemind/identity/key").exists()


@pytest.mark.parametrize("is_offered", [True, False])
def test_an_upgrade_installs_btrfs_where_possible(is_offered, tmp_path):
    machine = Machine(tmp_path, "Debian 12", ["python3"])
    machine.write(UNIT, "")
    if not is_offered:
        (tmp_path / "offers/btrfs-progs").unlink()
    assert ("no storage pool" in assert_succeeded(machine)) != is_offered
    assert machine.list_changes() == [*(["install btrfs-progs"] if is_offered else []), "install keepalived", SERVICE]


def purge_package(machine):
    text = re.search(r'postrm" <<.END.\n(.*?)\nEND', (ROOT / "scripts/package").read_text(), re.DOTALL)[1]
    text = re.sub(r"/(?=(var/lib|etc)/hivemind)", f"{machine.root}/", text)
    assert f"data={machine.root}/" in text
    subprocess.run(["sh", "-s", "--", "upgrade", "2.0"], input=text, text=True, check=True)
    assert (machine.root / "var/lib/hivemind/raft/log").exists()
    subprocess.run(["sh", "-s", "--", "purge"], input=text, text=True, check=True)


@pytest.mark.parametrize("by_package", [False, True])
@pytest.mark.parametrize("kept", ["", "pool/pool.img", "pool/root/volumes/data/row"])
def test_a_purge_leaves_the_storage_pool_and_nothing_else(kept, by_package, tmp_path):
    machine = Machine(tmp_path, "Debian 12")
    data = tmp_path / "var/lib/hivemind"
    for file in filter(None, ("raft/log", ".hidden", "a name", kept)):
        machine.write(f"var/lib/hivemind/{file}", "")
    machine.write("etc/hivemind/config.yaml", "")
    (tmp_path / FOLDER).mkdir(parents=True)
    if by_package:
        purge_package(machine)
    else:
        assert ("storage pool stay" in assert_succeeded(machine, "--purge")) == bool(kept)
    assert [file for file in data.rglob("*") if file.is_file()] == ([data / kept] if kept else [])
    assert (data.exists(), (tmp_path / "etc/hivemind").exists()) == (bool(kept), False)
