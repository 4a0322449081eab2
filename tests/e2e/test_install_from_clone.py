"""Tests installation from a git clone and with uv, on bare Debian machines.

They have Python 3.11 at most, and reach neither PyPI nor conda-forge, so a folder stands in for both.
"""

import secrets
import subprocess
from pathlib import Path

import pytest

from hivemind.client.pinning import API_NAME
from hivemind.installation.method import FOLDER
from tests.e2e.installed import PASSWORD, read_daemon_python
from tests.e2e.installing import ROOT, VERSION, pinned, typed
from tests.e2e.pool_disk import check_pool, check_repeated_installation, install_on_empty_disk, open_machine_with_disk
from tests.lab.capture import Capture
from tests.lab.debian import DebianLab, Machine, why_no_debian
from tests.support.history import require_commit
from tests.support.images import BUSYBOX_IMAGE, write_busybox_archive
from tests.support.interpreters import provide_interpreter
from tests.support.released import unpack_release
from tests.support.tls_servers import make_ca, server_context
from tests.support.waiting import wait_until
from tests.support.wheels import collect_downloads, format_offline_variables

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1800)]
LIBRARIES = "/root/wheels"
INSTALLER = f"{format_offline_variables(LIBRARIES)} clone/scripts/install"
_CONNECT = """
import socket, ssl
from hivemind.client import trust
from runtime import outgoing_tls
for context in (outgoing_tls.make_client_context(), trust.authorities(), ssl.create_default_context()):
    try:
        context.wrap_socket(socket.create_connection(("127.0.0.1", 8443)), server_hostname="intranet.test").close()
        print("trusted")
    except ssl.SSLCertVerificationError:
        print("refused")
"""
"""Connects with the TLS contexts of the daemon, of the CLI, and of libraries."""
_COMPOSE = """\
services:
  web:
    image: busybox:local
    command: [sh, -c, "echo $SOURCE >/tmp/index.html && exec httpd -f -p 80 -h /tmp"]
    ports: ["8080:80"]
    stop_grace_period: 1s
"""


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An archive with the wheels of Hivemind, its libraries, what builds and installs it, and Python's packages."""
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("libraries")
    collect_downloads(folder / "wheels")
    archive = folder / "wheels.tar"
    subprocess.run(["tar", "-C", folder, "-cf", archive, "wheels"], check=True)
    return archive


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


def check_private_interpreter(machine: Machine) -> None:
    assert machine.shell("readlink /proc/$(systemctl show -P MainPID hivemind)/exe").startswith(f"{FOLDER}/")
    assert read_daemon_python(machine) == "3.15"
    assert "No module named pip" in machine.shell("python3 -m pip 2>&1", check=False)


def check_company_ca(machine: Machine, folder: Path) -> None:
    """Check that the private interpreter trusts a CA as soon as it is in the system's store."""
    server_context(folder, ca := make_ca(), ("intranet.test",))
    for name in ("server.pem", "server-key.pem"):
        machine.copy(folder / name, "/root")
    (machine.root / "root/connect.py").write_text(_CONNECT)
    connect = f"{FOLDER}/current/bin/python -I connect.py"
    machine.shell("systemd-run --same-dir openssl s_server -accept 8443 -www -cert server.pem -key server-key.pem")
    wait_until(lambda: machine.shell("ss -Hlnt sport = :8443"), 30, "the TLS server")
    assert machine.shell(connect).split() == ["refused"] * 3
    (machine.root / "usr/local/share/ca-certificates/company.crt").write_text(ca.certificate_pem)
    machine.shell("update-ca-certificates")
    assert machine.shell(connect).split() == ["trusted"] * 3


@pytest.mark.btrfs
@pytest.mark.parametrize("is_repeated", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["once", "twice"])
@pytest.mark.guarantee
def test_the_installer_makes_a_fresh_machine_a_node_with_docker_and_a_pool_disk(
    wheels: Path, tmp_path: Path, is_repeated: bool
) -> None:
    """One installation serves all checks, since it takes minutes."""
    with open_machine_with_disk(tmp_path) as (machine, device):

        def install(options: str, *, check: bool = True) -> str:
            return machine.shell(f"{INSTALLER} {options} 2>&1", check=check)

        copy_clone(machine, wheels, tmp_path)
        install_on_empty_disk(machine, device, install)
        assert machine.shell("systemctl is-enabled hivemind docker").split() == ["enabled", "enabled"]
        check_private_interpreter(machine)
        check_company_ca(machine, tmp_path)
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
            # This machine has no folder of downloads, so its interpreter can only have come from the node.
            check_private_interpreter(other)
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
def test_a_wheel_and_a_git_url_each_run_a_daemon_that_serves_a_stack(wheels: Path, tmp_path: Path) -> None:
    """uv cannot download a Python here, so it gets the private interpreter."""
    require_commit("HEAD")
    repository, python = tmp_path / "repository", provide_interpreter()
    # uv cannot fetch from a shallow clone, and the whole history is large.
    unpack_release(repository, "HEAD")
    commit = "git init -q && git add --force . && git -c user.name=Ann -c user.email=ann@example.com commit -qm Import"
    subprocess.run(["sh", "-c", commit], cwd=repository, check=True)
    sources = {"wheel": f"{LIBRARIES}/hivemind-{VERSION}-py3-none-any.whl", "git": f"git+file://{repository}"}
    with DebianLab(1, shared=[repository, python]) as lab:
        machine = lab.machine(1)
        for archive in (wheels, image := write_busybox_archive(tmp_path)):
            machine.copy(archive, "/root")
        machine.shell("apt-get install -y --no-install-recommends docker.io nftables iptables git")
        machine.shell(f"tar -xf {wheels.name} && docker load -i {image.name} && mkdir shop /etc/hivemind")
        machine.shell(f"{python}/bin/python3 -m zipfile -e {LIBRARIES}/uv-*.whl uv")
        machine.shell("install uv/uv-*.data/scripts/uv /usr/local/bin/")
        (machine.root / "root/shop/compose.yaml").write_text(_COMPOSE)
        (machine.root / "etc/hivemind/config.yaml").write_text(f"runtime: docker\nadmin_password: {PASSWORD}\n")
        install = f"uv tool install --no-index --find-links {LIBRARIES} --python {python}/bin/python3"
        for kind, source in sources.items():
            machine.shell(f"UV_TOOL_BIN_DIR=/usr/local/bin {install} {source}")
            assert machine.shell("hivemind --version") == VERSION
            typed(machine, "hivemind admin install-service")
            machine.shell(f"hivemind login --password '{PASSWORD}' && hivemind wait --nodes 1")
            machine.shell(f"cd shop && SOURCE={kind} hivemind stack deploy")
            assert machine.shell(f"curl -fsS http://{machine.address}:8080/") == kind
            typed(machine, "hivemind admin uninstall-service")
            typed(machine, "uv tool uninstall hivemind")
