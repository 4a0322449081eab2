"""Tests installation, upgrade and recovery of a cluster on three bare Debian machines with systemd.

The commands are those of the README and the install page. Two things stand in for the internet, which the machines
do not reach: apt's cache has the packages, and the image is loaded instead of pulled.
"""

import subprocess
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.e2e.installing import VERSION, build_package, pinned, typed
from tests.lab.debian import DebianLab, Machine
from tests.support.constant_requests import Requests
from tests.support.images import write_busybox_archive

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(3600)]


@pytest.fixture(scope="module")
def package() -> Path:
    return build_package()


def make_newer_package(package: Path, folder: Path) -> Path:
    """The same package with a higher version and another file."""
    tree, version = folder / "tree", "9.9.9"
    subprocess.run(["dpkg-deb", "--raw-extract", package, tree], check=True)
    control = tree / "DEBIAN/control"
    control.write_text(control.read_text().replace(f"Version: {VERSION}", f"Version: {version}"))
    (metadata,) = tree.glob("opt/hivemind/lib/*/site-packages/hivemind-*.dist-info/METADATA")
    metadata.write_text(metadata.read_text().replace(f"Version: {VERSION}", f"Version: {version}"))
    record = metadata.with_name("RECORD")
    record.write_text(record.read_text().replace(f"hivemind-{VERSION}.dist-info", f"hivemind-{version}.dist-info"))
    metadata.parent.rename(metadata.parent.with_name(f"hivemind-{version}.dist-info"))
    made = folder / "hivemind_NEW_amd64.deb"
    subprocess.run(["dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", tree, made], check=True)
    return made


@pytest.fixture(scope="module")
def lab() -> Iterator[DebianLab]:
    with DebianLab(3) as lab:
        yield lab


def test_three_bare_machines_are_installed_and_run_a_container(package: Path, lab: DebianLab, tmp_path: Path) -> None:
    first, *others = lab.machines
    start_s = time.monotonic()
    first.copy(package, "/root")
    typed(first, f"apt install ./hivemind_{VERSION}_amd64.deb", **{"apt install": "apt-get install -y"})
    typed(first, "hivemind admin install-service")
    password = typed(first, "journalctl -u hivemind | grep password").split()[-1]
    typed(first, "hivemind login", login=f"login --password {password}")
    token = typed(first, "hivemind cluster token")

    command = "curl -fsSk --pinnedpubkey PIN https://FIRST:4483/install | sh -s -- --token hm1.l3jv…"
    words = {**pinned(first), "hm1.l3jv…": token}
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda machine: typed(machine, command, **words), others))
    typed(first, "hivemind wait --nodes 3")

    archive = write_busybox_archive(tmp_path)
    for machine in lab.machines:
        machine.copy(archive, "/root")
        machine.shell(f"docker load -i {archive.name}")
    run = "hivemind run --name web --replicas 3 --publish 8080:80 nginx:1.30"
    typed(first, run, **{"nginx:1.30": "busybox:local httpd -f -p 80 -h /etc"})
    for machine in lab.machines:
        with urllib.request.urlopen(f"http://{machine.address}:8080/hostname", timeout=10) as answer:
            assert answer.read().strip()
    print(f"from nothing to a container on three machines: {time.monotonic() - start_s:.0f} s")


def test_an_upgrade_fails_no_request(package: Path, lab: DebianLab, tmp_path: Path) -> None:
    first, *others = lab.machines
    first.copy(make_newer_package(package, tmp_path), "/root")
    urls = [f"http://{machine.address}:8080/hostname" for machine in lab.machines]
    with Requests(*urls) as requests:
        typed(first, "apt install ./hivemind_NEW_amd64.deb", **{"apt install": "apt-get install -y"})
        typed(first, "hivemind wait --nodes 3")
        for machine in others:
            typed(machine, "curl -fsSk --pinnedpubkey PIN https://FIRST:4483/install | sh", **pinned(first))
            typed(first, "hivemind wait --nodes 3")
    assert {machine.shell("hivemind --version") for machine in lab.machines} == {"9.9.9"}
    assert requests.answers.total() > 100
    assert requests.problems == []


def test_an_uninstalled_machine_has_left_the_cluster(lab: DebianLab) -> None:
    first, last = lab.machine(1), lab.machine(3)
    # The login is at another node than the one that leaves.
    password = first.shell("journalctl -u hivemind | grep 'Admin password'").split()[-1]
    last.shell(f"hivemind login --server http://{first.address}:4483 --password {password}")
    words = {**pinned(first), "--uninstall": "--purge"}
    typed(last, "curl -fsSk --pinnedpubkey PIN https://FIRST:4483/install | sh -s -- --uninstall", **words)
    assert len(first.shell("hivemind node ls --no-headers").splitlines()) == 2
    assert last.shell("docker ps -aq; ls -d /etc/hivemind /var/lib/hivemind /usr/local/lib/hivemind", check=False) == ""


def login(machine: Machine) -> str:
    """The option for `hivemind login`, which otherwise asks."""
    password = machine.shell("journalctl -u hivemind | grep 'Admin password'").split()[-1]
    return f"hivemind login --password {password}"


def test_a_machine_joins_manually(package: Path, lab: DebianLab) -> None:
    first, last = lab.machine(1), lab.machine(3)
    last.copy(package, "/root")
    typed(last, f"apt install ./hivemind_{VERSION}_amd64.deb", **{"apt install": "apt-get install -y"})
    token = typed(first, "hivemind cluster token --once --ttl 24h").split()[0]
    words = {"hivemind daemon": "systemd-run --unit hivemind-by-hand hivemind daemon", "FIRST": first.address}
    typed(last, "hivemind daemon --join FIRST --token hm1.l3jv…", **words, **{"hm1.l3jv…": token})
    typed(first, "hivemind login && hivemind wait --nodes 3", **{"hivemind login": login(first)})
    typed(first, "hivemind cluster token create --uses 3")
    typed(first, "hivemind cluster token ls")
    created = first.shell("hivemind cluster token ls -q").split()[0]
    typed(first, "hivemind cluster token rm 3f0a91c2d4", **{"3f0a91c2d4": created})
    typed(first, "hivemind cluster token rotate")

    typed(first, "hivemind doctor")
    assert "KillMode=process" in typed(first, "hivemind admin install-service --print")
    words = {"hivemind leave": "echo y | hivemind leave", "NODE": last.address}
    typed(first, "hivemind leave --server http://NODE:4483", **words)


def test_a_cluster_is_recovered_after_losing_most_machines(lab: DebianLab) -> None:
    """From the data of the machine that is left, then from a backup alone."""
    first, second, last = lab.machines
    token = first.shell("hivemind cluster token").split()[0]
    last.shell(f"systemd-run --unit hivemind-again hivemind daemon --join {first.address} --token {token}")
    first.shell("hivemind wait --nodes 3")
    typed(first, "hivemind admin backup cluster.backup")
    typed(first, "hivemind admin inspect cluster.backup")
    typed(first, "mkdir -p keys && cp -r /var/lib/hivemind/identity keys/")

    second.shell("systemctl stop hivemind")
    last.shell("systemctl kill --signal KILL hivemind-again")
    typed(first, "systemctl stop hivemind && hivemind admin inspect /var/lib/hivemind")
    typed(first, "hivemind admin recover --from /var/lib/hivemind", **{"hivemind admin": "echo y | hivemind admin"})
    typed(first, "systemctl start hivemind")
    first.shell("hivemind wait --nodes 1")
    words = pinned(first)
    typed(second, "curl -fsSk --pinnedpubkey PIN https://FIRST:4483/install | sh -s -- --purge --force", **words)
    clear = "docker ps -aq --filter label=hivemind.cluster | xargs -r docker rm -f"
    typed(second, clear)
    token = first.shell("hivemind cluster token").split()[0]
    typed(
        second,
        "curl -fsSk --pinnedpubkey PIN https://FIRST:4483/install | sh -s -- --token hm1.l3jv…",
        **words,
        **{"hm1.l3jv…": token},
    )
    first.shell("hivemind wait --nodes 2")
    lost = first.shell("hivemind node ls -q -f status=lost").split()
    assert lost
    for name in lost:
        typed(first, "hivemind node rm NODE --force", NODE=name)

    second.shell("systemctl stop hivemind")
    first.shell("systemctl stop hivemind && rm -r /var/lib/hivemind")
    typed(first, clear)
    typed(first, "hivemind admin restore cluster.backup --data-dir /var/lib/hivemind --key-from keys")
    typed(first, "systemctl start hivemind")
    first.shell("hivemind wait --nodes 1")
    first.shell(f"hivemind login --password {typed(first, 'hivemind admin reset-password').split()[-1]}")
    assert "web" in first.shell("hivemind app ls -q")
    typed(second, "hivemind admin uninstall-service")
