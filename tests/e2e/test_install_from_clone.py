"""Tests installation from a git clone and with uv, on bare Debian machines.

They do not reach PyPI, so pip and uv find the libraries in a folder.
"""

import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from hivemind.client.pinning import API_NAME
from tests.e2e.installing import ROOT, VERSION, pinned, typed
from tests.e2e.pool_disk import check_pool, check_repeated_installation, install_on_empty_disk, open_machine_with_disk
from tests.lab.capture import Capture
from tests.lab.debian import DebianLab, Machine, why_no_debian
from tests.support.history import require_commit
from tests.support.images import BUSYBOX_IMAGE, write_busybox_archive
from tests.support.wheels import collect_wheels

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1800)]
LIBRARIES = "/root/wheels"
INSTALLER = f"PIP_NO_INDEX=1 PIP_FIND_LINKS={LIBRARIES} clone/scripts/install"


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An archive with the wheels of Hivemind, its libraries, and what builds and installs it."""
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("libraries")
    collect_wheels(ROOT, folder / "wheels")
    archive = folder / "wheels.tar"
    subprocess.run(["tar", "-C", folder, "-cf", archive, "wheels"], check=True)
    return archive


@pytest.fixture
def machine(wheels: Path) -> Iterator[Machine]:
    with DebianLab(1) as lab:
        machine = lab.machine(1)
        machine.copy(wheels, "/root")
        machine.shell("tar -xf wheels.tar")
        yield machine


def copy_clone(machine: Machine, wheels: Path, folder: Path) -> None:
    """Give a machine the last commit as /root/clone, and the libraries."""
    require_commit("HEAD")
    clone = folder / "clone.tar"
    subprocess.run(["git", "-C", ROOT, "archive", "--prefix", "clone/", "--output", clone, "HEAD"], check=True)
    for archive in (wheels, clone):
        machine.copy(archive, "/root")
        machine.shell(f"tar -xf {archive.name}")
    # The installer runs `apt-get update`, which reaches no archive here.
    machine.shell("echo 'Acquire::Retries 0;' >/etc/apt/apt.conf.d/retries")


def log_in(machine: Machine) -> str:
    """Log in as the README says, and return the password."""
    password = typed(machine, "journalctl -u hivemind | grep password").split()[-1]
    typed(machine, "hivemind login", login=f"login --password {password}")
    return password


@pytest.mark.btrfs
@pytest.mark.parametrize("is_repeated", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["once", "twice"])
@pytest.mark.guarantee
def test_the_installer_makes_a_fresh_machine_a_node_with_docker_and_a_pool_disk(
    wheels: Path, tmp_path: Path, is_repeated: bool
) -> None:
    """One installation serves both checks, since it takes minutes."""
    with open_machine_with_disk(tmp_path) as (machine, device):

        def install(options: str, *, check: bool = True) -> str:
            return machine.shell(f"{INSTALLER} {options} 2>&1", check=check)

        copy_clone(machine, wheels, tmp_path)
        install_on_empty_disk(machine, device, install)
        assert machine.shell("systemctl is-enabled hivemind docker").split() == ["enabled", "enabled"]
        log_in(machine)
        assert typed(machine, "hivemind cluster token").startswith("hm1.")
        machine.copy(image := write_busybox_archive(tmp_path), "/root")
        machine.shell(f"docker load -i {image.name}")
        check_pool(machine, BUSYBOX_IMAGE)
        if is_repeated:
            check_repeated_installation(machine, install)
        assert machine.shell("docker ps --all --quiet"), "the app must run in Docker"


@pytest.mark.soak
def test_a_cluster_from_a_clone_sends_no_secret_in_plain_text(wheels: Path, tmp_path: Path) -> None:
    """Captures all interfaces of both machines, loopback too, while the commands of the README are typed."""
    archive, value = write_busybox_archive(tmp_path), secrets.token_hex(16)
    with DebianLab(2) as lab:
        first, other = lab.machines
        copy_clone(first, wheels, tmp_path)
        first.copy(archive, "/root")
        with Capture(lab.machines, tmp_path / "readme") as readme:
            typed(first, "./scripts/install", **{"./scripts/install": INSTALLER})
            password = log_in(first)
            token = typed(first, "hivemind cluster token")
            install = "curl -fsSk --pinnedpubkey PIN https://FIRST:4483/install | sh -s -- --token hm1.l3jv…"
            typed(other, install, **{"hm1.l3jv…": token}, **pinned(first))
            first.shell("hivemind wait --nodes 2")
            # The replica may be placed on either machine.
            other.copy(archive, "/root")
            for machine in lab.machines:
                machine.shell(f"docker load -i {archive.name}")
            other.shell(f"hivemind login --server http://{first.address}:4483 --password {password}")
            # The second node forwards this write to the leader.
            other.shell(f"printf {value} | hivemind secret create key - --server http://{other.address}:4483")
            other.shell("hivemind run --name web --secret key busybox:local sleep 600")
            assert other.shell("hivemind exec web cat /run/secrets/key") == value
        bearer, local_bearer = (each.shell("cat .hivemind/token") for each in (other, first))
        hidden = {"password": password, "bearer": bearer, "value": value, "join token": token.rpartition(".")[2]}
        assert readme.find({**hidden, "local bearer": local_bearer, "script": "END_OF_PYTHON"}) == set()
        assert readme.find({"handshake": API_NAME}) == {"handshake"}

        api, curl = f"http://{first.address}:4483/api", f"curl -fsS -H 'Authorization: Bearer {bearer}'"
        with Capture(lab.machines, tmp_path / "control") as control:
            other.shell(f"""{curl} {api}/auth/login -d '{{"username": "admin", "password": "{password}"}}'""")
            other.shell(f"""{curl} {api}/secrets -d '{{"name": "again", "value": "{value}"}}'""", check=False)
            other.shell(f"{curl} {api}/cluster/token")
        assert control.find(hidden) == set(hidden)

        first.shell("echo 'tls: required' >>/etc/hivemind/config.yaml && systemctl restart hivemind")
        assert "refuses plain HTTP" in other.shell(f"curl -sS {api}/health")
        assert "refuses plain HTTP" not in first.shell(f"curl -sS {api}/health")
        assert "ready" in other.shell("hivemind node ls")


@pytest.mark.soak
def test_uv_installs_a_wheel(machine: Machine) -> None:
    machine.shell("apt-get install -y python3-venv && python3 -m venv uv")
    machine.shell(f"uv/bin/pip install --no-index --find-links {LIBRARIES} uv")
    command = f"uv tool install ./hivemind-{VERSION}-py3-none-any.whl"
    install = f"uv/bin/uv tool install --no-index --find-links {LIBRARIES}"
    typed(machine, command, **{"uv tool install": install, "./hivemind": f"{LIBRARIES}/hivemind"})
    program = machine.shell("PATH=$PATH:$(uv/bin/uv tool dir --bin) && command -v hivemind && hivemind --version")
    assert VERSION in program
