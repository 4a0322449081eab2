"""Tests upgrades under systemd, while one app acknowledges writes to a replicated volume and another serves requests.

The tests of each release share one cluster, which starts on that release and on Debian 12's Python.
"""

import itertools
import os
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from consensus.log.feature_levels import LEVEL
from hivemind.installation.method import FOLDER
from tests.e2e.installed import (
    NEWER,
    PASSWORD,
    install,
    make_startup_fault,
    open_cluster,
    pack_checkout,
    pack_release,
    read_daemon_python,
    write_variant,
)
from tests.e2e.test_cluster_upgrade import deploy_web, expect_no_failed_request, run_json_command
from tests.lab.debian import DebianLab, Machine
from tests.support.cluster import clean_environment
from tests.support.images import write_busybox_archive
from tests.support.released import LAST_RELEASE, RELEASES
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.soak, pytest.mark.timeout(2400)]
FAULT = 'assert not os.path.exists("/root/broken") or __import__("time").sleep(75), "this version is broken"'
"""The daemon hangs for longer than a lease and the restart grace, and then exits."""
_SERVER = """\
mkdir -p /tmp/cgi-bin
cat > /tmp/cgi-bin/put <<'END'
#!/bin/sh
echo stored > "/data/$QUERY_STRING" && printf 'Content-Type: text/plain\\r\\n\\r\\nstored'
END
chmod +x /tmp/cgi-bin/put
exec httpd -f -p 80 -h /tmp
"""
_numbers = itertools.count()


def deploy_uploads(lab: DebianLab, folder: Path, writer: Machine) -> None:
    archive, first = write_busybox_archive(folder), lab.machine(1)
    for machine in lab.machines:
        machine.copy(archive, "/root")
        machine.shell(f"docker load -i {archive.name}")
    (first.root / "root/server").write_text(_SERVER)
    create = f"hivemind volume create data --copies 3 --node {writer.name}"
    wait_until(lambda: "data" in first.shell(create, check=False), 60, "the storage pools")
    flags = "--name uploads -p 8081:80 -v data:/data --stop-grace-period 1s"
    first.shell(f'hivemind run {flags} busybox:local sh -c "$(cat server)"')
    wait_until_protected(first)


def read_replication(machine: Machine):
    return run_json_command(machine, "volume info data")["replication"]


def wait_until_protected(machine: Machine) -> None:
    def is_protected() -> bool:
        replication = read_replication(machine)
        assert replication["auto_failover"], replication
        assert replication["ready"] == replication["wanted"], replication
        return True

    machine.shell("hivemind wait --nodes 3 --timeout 180")
    wait_until(is_protected, 90, "the replicas", poll_s=2, errors=(AssertionError,))


@contextmanager
def expect_no_lost_write(lab: DebianLab, what: str) -> Iterator[None]:
    """Store files through each machine in turn, and then require all that were acknowledged."""
    acknowledged: dict[str, float] = {}
    ended = threading.Event()

    def write() -> None:
        for machine in itertools.cycle(lab.machines):
            name = str(next(_numbers))
            with suppress(httpx.TransportError):
                url = f"http://{machine.address}:8081/cgi-bin/put?{name}"
                if httpx.get(url, timeout=2, trust_env=False, verify=False).text == "stored":
                    acknowledged[name] = time.monotonic()
            if ended.wait(0.2):
                return

    def wait_for_write() -> None:
        count = len(acknowledged)
        wait_until(lambda: len(acknowledged) > count, 120, "an acknowledged write")

    thread = threading.Thread(target=write)
    thread.start()
    try:
        wait_for_write()
        yield
        wait_until_protected(lab.machine(1))
        wait_for_write()
    finally:
        ended.set()
        thread.join()
    lost = acknowledged.keys() - set(lab.machine(1).shell("hivemind exec uploads -- ls /data").split())
    gap_s = max(later - earlier for earlier, later in itertools.pairwise(acknowledged.values()))
    print(f"{what}: {len(lost)} of {len(acknowledged)} acknowledged writes lost, longest gap {gap_s:.1f} s")
    assert not lost
    assert read_replication(lab.machine(1))["last_failover"] is None


@contextmanager
def expect_no_loss(lab: DebianLab, what: str) -> Iterator[None]:
    with expect_no_failed_request(lab, what), expect_no_lost_write(lab, what):
        yield


def move_volume(lab: DebianLab, target: Machine) -> None:
    first = lab.machine(1)
    if read_replication(first)["writer"] != target.name:
        first.shell(f"hivemind volume move data {target.name}")
        wait_until_protected(first)
    put = f"curl -fs -m 5 'http://{target.address}:8081/cgi-bin/put?moved'"
    wait_until(lambda: first.shell(put, check=False) == "stored", 120, "the moved app", poll_s=0.5)


def describe_machines(lab: DebianLab) -> list[str]:
    """Return each machine's daemon process, installed versions and containers."""
    command = f"systemctl show -P MainPID hivemind; ls -A {FOLDER}; readlink {FOLDER}/current; docker ps -q"
    return [machine.shell(command) for machine in lab.machines]


def upgrade_over_ssh(lab: DebianLab, server: Machine, folder: Path) -> None:
    """Run `cluster upgrade --ssh` on this machine. The lab has no sshd, so a script enters the machines instead."""
    cases = "".join(f'{each.address}) exec {shlex.join(each.argv(["sh", "-c"]))} "$5" ;;\n' for each in lab.machines)
    (folder / "ssh").write_text(f"#!/bin/sh\ncase $4 in\n{cases}esac\nexit 255\n")
    (folder / "ssh").chmod(0o755)
    environment = clean_environment() | {"HOME": str(folder), "PATH": f"{folder}:{os.environ['PATH']}"}
    login = ("login", "--server", f"http://{server.address}:4483", "--password", PASSWORD)
    for arguments in (login, ("cluster", "upgrade", "--ssh", "root")):
        subprocess.run([sys.executable, "-m", "hivemind", *arguments], env=environment, check=True)


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("programs")


@pytest.fixture(scope="module", params=[RELEASES[8], LAST_RELEASE])
def lab(request: pytest.FixtureRequest, programs: Path) -> Iterator[DebianLab]:
    with open_cluster(3, pack_release(programs, request.param), docker=True, pools=True) as lab:
        yield lab


def pack_breakable(lab: DebianLab, programs: Path, endings: dict[str, str]) -> Path:
    """Return a variant of this checkout whose daemon does not start on a machine that has the file /root/broken."""
    faults = [make_startup_fault(machine, FAULT) for machine in lab.machines]
    breakable = {name: "".join(each[name] for each in faults) for name in faults[0]}
    return write_variant(pack_checkout(programs), programs / "new.tar", breakable | endings)


def test_a_release_is_upgraded_node_by_node_with_the_install_script(
    lab: DebianLab, programs: Path, tmp_path: Path
) -> None:
    """Version 0.8.0 hands no volume over when it restarts, so the new version's installer must do that."""
    first, source, third = lab.machines
    new = pack_breakable(lab, programs, {})
    assert [read_daemon_python(machine) for machine in lab.machines] == ["3.11"] * 3
    deploy_uploads(lab, tmp_path, source)

    # No node has the new version yet, so only its installer can prepare the node.
    containers = source.shell("docker ps -q --filter name=uploads")
    first.shell(f"hivemind node drain {first.name} && hivemind node drain {third.name}")
    assert f"cannot move off node {source.name}" in install(source, new, check=False)
    assert source.shell("docker ps -q --filter name=uploads") == containers
    first.shell(f"hivemind node activate {first.name} && hivemind node activate {third.name}")
    wait_until_protected(first)
    deploy_web(lab, tmp_path)

    source.shell("touch /root/broken")
    with expect_no_loss(lab, "an installation that fails"):
        assert "Rolled back this machine" in install(source, new, check=False)
    assert "this version is broken" in source.shell("journalctl -u hivemind")
    assert read_daemon_python(source) == "3.11"
    source.shell("rm /root/broken")
    with expect_no_loss(lab, "the first node"):
        install(source, new)

    move_volume(lab, third)
    before = describe_machines(lab)
    assert "which is below" in first.shell(f"hivemind cluster upgrade --from {third.name} 2>&1", check=False)
    # On the first machine, both the CLI and the node that it asks are the release.
    for machine in (first, source):
        print(printed := machine.shell("hivemind cluster upgrade 2>&1; echo exit $?"))
        assert printed.endswith("exit 1")
        assert printed.count("cannot install the Python") == 2
        (command,) = {line.removeprefix("  # ") for line in printed.splitlines() if line.startswith("  # ")}
    assert (describe_machines(lab), read_replication(first)["writer"]) == (before, third.name)

    with expect_no_loss(lab, "the printed command"):
        assert "runs the new version" in third.shell(f"{command} 2>&1")
    move_volume(lab, first)
    with expect_no_loss(lab, "--ssh"):
        upgrade_over_ssh(lab, source, tmp_path)
        wait_until(lambda: run_json_command(first, "cluster status")["feature_level"] == LEVEL, 60, "the new level")
    assert read_replication(first)["writer"] != first.name
    assert [read_daemon_python(machine) for machine in lab.machines] == ["3.15"] * 3


def test_a_cluster_upgrade_that_fails_on_the_writer_loses_no_write(lab: DebianLab, programs: Path) -> None:
    first, source, third = lab.machines
    install(source, pack_breakable(lab, programs, NEWER))
    wait_until_protected(first)
    move_volume(lab, third)
    third.shell("touch /root/broken")
    with expect_no_loss(lab, "a cluster upgrade that fails"):
        printed = source.shell("hivemind cluster upgrade 2>&1; echo exit $?")
        print(printed)
        assert f"node {third.name} was rolled back" in printed
        assert printed.endswith("exit 1")
    assert "this version is broken" in third.shell("journalctl -u hivemind")

    third.shell("rm /root/broken")
    with expect_no_loss(lab, "a cluster upgrade that succeeds"):
        print(source.shell("hivemind cluster upgrade 2>&1"))


def test_restarts_of_the_writer_lose_no_write(lab: DebianLab) -> None:
    first = lab.machine(1)
    writer = next(each for each in lab.machines if each.name == read_replication(first)["writer"])
    containers = writer.shell("docker ps -q --filter name=uploads")
    with expect_no_lost_write(lab, "a plain restart"):
        writer.shell("systemctl restart hivemind")
    assert writer.shell("docker ps -q --filter name=uploads") == containers

    # The daemon itself notices that another version follows, as after `uv tool install` or in a rollback.
    with expect_no_lost_write(lab, "a restart into another version"):
        folder = "/usr/local/lib/hivemind"
        writer.shell(f"cp -a {folder}/current/ {folder}/other && ln -sfn other {folder}/current")
        writer.shell("systemctl restart hivemind")
    assert read_replication(first)["writer"] != writer.name

    # The writer stops last, without a quorum.
    last = read_replication(first)["writer"]
    for machine in sorted(lab.machines, key=lambda each: each.name == last):
        machine.shell("timeout 30 systemctl stop hivemind")
        assert machine.shell("systemctl show -p Result --value hivemind") == "success"
