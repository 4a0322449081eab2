"""Tests volume backups, restores, copies and moves through any node.

A restore is complete or changes nothing. Scheduled backups continue under a new leader, one at a time, and are either
complete or absent.
"""

import hashlib
import json
import random
import re
import select
import socket
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from consensus.model.volume_copies import copy_id
from hivemind.terminal.notes_and_exit_codes import ExitCode
from runtime.volumes.archives.encryption import MAGIC
from tests.support.apps import containers, deploy, wait_running
from tests.support.cluster import API_PORT, Cluster, Node
from tests.support.event_clients import basic
from tests.support.leaders import catch_up, leader
from tests.support.small_disk import small_disk
from tests.support.waiting import wait_until

QUICK_BYTES = 2_000_000
BAR_BYTES = 200_000_000
WRITER = ["sh", "-c", 'trap "exit 0" TERM; while :; do sleep 0.1; done']


def run_cli_json(cluster: Cluster, number: int, *arguments: str) -> Any:
    done = cluster.cli(number, *arguments, "-o", "json", timeout_s=240)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def list_directories(cluster: Cluster, name: str) -> list[Path]:
    """The directories of a volume in the process engines of all nodes, without the data that is kept for an undo."""
    number = next(node.number for node in cluster.nodes if node.is_running())
    kept = {each["id"] for each in get_from_api(cluster, number, "/kept-copies?consistent=true")["kept_copies"]}
    found = cluster.data_dir.glob(f"*/engine/volumes/*-{name}-{'?' * 16}/data")
    return [path for path in found if copy_id(path.parent.name) not in kept]


def directory_of(cluster: Cluster, name: str) -> Path:
    """The directory of a volume, on the only node that has it."""
    (found,) = list_directories(cluster, name)
    return found


def schedule_of(cluster: Cluster, number: int, name: str) -> Any:
    return get_from_api(cluster, number, f"/backup-schedules/{name}")


def get_from_api(cluster: Cluster, number: int, path: str) -> Any:
    with cluster.client(number) as client:
        return client.get(f"/api{path}").json()["data"]


def backup_alerts(cluster: Cluster, number: int) -> list[str]:
    return [
        alert["resource"] for alert in get_from_api(cluster, number, "/alerts")["alerts"] if "backup" in alert["id"]
    ]


def find_node(cluster: Cluster, name: str) -> Node:
    return next(node for node in cluster.nodes if node.name == name)


def move_leader_away(cluster: Cluster, home: str) -> Node:
    """The leader, which is another node than `home` from now on."""
    if leader(cluster).name == home:
        other = next(node.name for node in cluster.nodes if node.name != home)
        assert cluster.cli(1, "cluster", "transfer-leader", other).returncode == 0
    return leader(cluster)


def numbers_in(folder: Path) -> list[int]:
    """The numbers of the backups with the name of a complete file."""
    found = [re.fullmatch(r"\S+Z-(\d+)\.[0-9a-f.]+\.tar\.(zst|gz)(\.sealed)?", path.name) for path in folder.iterdir()]
    return sorted(int(match[1]) for match in found if match is not None)


def create_filled_volume(cluster: Cluster, name: str, size: int) -> str:
    """Creates a volume with random data in a directory tree, and stops the app that wrote it. Returns the digest of the
    data."""
    body = {"name": f"uses-{name}", "image": "sh", "command": WRITER, "replicas": 1, "stop_grace_period": "1s"}
    deploy(cluster, 1, {**body, "volumes": [{"name": name, "mount_path": "/data"}]})
    wait_running(cluster, 1, f"uses-{name}", 1)
    directory = directory_of(cluster, name)
    (directory / "deep/er").mkdir(parents=True)
    (directory / "deep/er/random").write_bytes(random.Random(name).randbytes(size))
    (directory / "deep/link").symlink_to("er/random")
    with cluster.client(1) as client:
        assert client.post("/api/scale", json={"name": f"uses-{name}", "replicas": 0}).status_code == 200
    wait_until(lambda: not containers(cluster, 1, f"uses-{name}"), 20, "the volume has no user")
    catch_up(cluster)
    return compute_digest(directory)


def compute_digest(directory: Path) -> str:
    total = hashlib.sha256()
    for path in sorted(directory.rglob("*")):
        held = str(path.readlink()).encode() if path.is_symlink() else path.read_bytes() if path.is_file() else b""
        total.update(f"{path.relative_to(directory)} {path.lstat().st_mode}".encode() + held)
    return total.hexdigest()


sizes = pytest.mark.parametrize(
    "size", [QUICK_BYTES, pytest.param(BAR_BYTES, marks=[pytest.mark.soak, pytest.mark.timeout(900)], id="200MB")]
)


@sizes
def test_backup_and_restore_keep_every_byte(
    three: Cluster, tmp_path: Path, size: int, figure: Callable[[str], None]
) -> None:
    name = f"v{size}"
    before = create_filled_volume(three, name, size)
    (tmp_path / "secret").write_text("correct horse")
    plain, sealed = tmp_path / "plain.tar.zst", tmp_path / "sealed"
    assert three.cli(2, "volume", "backup", name, str(plain), timeout_s=240).returncode == 0
    with_secret = ("--passphrase-file", str(tmp_path / "secret"))
    sealing = three.cli(3, "volume", "backup", name, str(sealed), "--compression", "gzip", *with_secret, timeout_s=240)
    assert sealing.returncode == 0, sealing.stderr
    for file, options in ((plain, ()), (sealed, with_secret)):
        directory = directory_of(three, name)
        (directory / "deep/er/random").write_bytes(b"spoilt")
        (directory / "more").touch()
        restored = run_cli_json(three, 3, "volume", "restore", name, str(file), *options)
        assert restored["bytes"] == size
        assert compute_digest(directory_of(three, name)) == before
    assert run_cli_json(three, 1, "volume", "usage", name)["files"] == 2
    figure(f"volume of {size} bytes: backup of {plain.stat().st_size} bytes, restored twice, every byte the same")

    (tmp_path / "wrong").write_text("wrong")
    refused = three.cli(1, "volume", "restore", name, str(sealed), "--passphrase-file", str(tmp_path / "wrong"))
    assert (refused.returncode, "passphrase is wrong" in refused.stderr) == (1, True)
    cut = tmp_path / "cut"
    cut.write_bytes(plain.read_bytes()[:-100])
    refused = three.cli(2, "volume", "restore", name, str(cut))
    assert (refused.returncode, "incomplete archive" in refused.stderr) == (ExitCode.USAGE, True), refused.stderr
    assert compute_digest(directory_of(three, name)) == before


@sizes
def test_an_interrupted_restore_changes_nothing(three: Cluster, tmp_path: Path, size: int) -> None:
    name = f"broken{size}"
    before = create_filled_volume(three, name, size)
    archive = tmp_path / "archive"
    assert three.cli(1, "volume", "backup", name, str(archive), timeout_s=240).returncode == 0
    data = archive.read_bytes()
    volume = directory_of(three, name)

    def is_half_restored(node: Node) -> bool:
        """False if the node refuses the data, because it has not noticed yet that the last restore was interrupted."""
        with socket.create_connection((node.address, API_PORT)) as client:
            head = f"PUT /api/volumes/{name}/restore HTTP/1.1\r\nHost: x\r\nContent-Length: {len(data)}\r\n"
            client.sendall(f"{head}Authorization: {basic(three)}\r\n\r\n".encode())
            client.sendall(data[: len(data) // 2])
            wait_until(
                lambda: _list_partial_restores(volume) or select.select([client], [], [], 0)[0],
                20,
                "half of it, or an answer",
            )
            return bool(_list_partial_restores(volume))

    for node in three.nodes:
        wait_until(lambda node=node: is_half_restored(node), 60, "half of it is there", errors=(OSError,))
        wait_until(lambda: not _list_partial_restores(volume), 20, "nothing half restored is left")
        assert compute_digest(volume) == before
    assert run_cli_json(three, 1, "volume", "restore", name, str(archive))["files"] == 2, "and nothing is locked"
    assert compute_digest(directory_of(three, name)) == before


def _list_partial_restores(volume: Path) -> list[Path]:
    """The copies that unfinished restores fill, for a volume that was never restored."""
    return [each for each in volume.parents[1].glob(f"{volume.parent.name[:-16]}*") if each != volume.parent]


@pytest.mark.lab
@sizes
def test_a_restore_to_a_full_disk_changes_nothing(three: Cluster, tmp_path: Path, size: int) -> None:
    """A restore needs space for the old and the new data at the same time."""
    name = f"full{size}"
    before = create_filled_volume(three, name, size)
    archive, small = tmp_path / "archive", tmp_path / "small.tar.gz"
    assert three.cli(1, "volume", "backup", name, str(archive), timeout_s=240).returncode == 0
    with tarfile.open(small, "w:gz") as tar:
        tar.add(__file__, "this")
    volume = directory_of(three, name)
    with _on_small_disk(volume.parents[1], size // 2):
        for number in (1, 2, 3) if size == BAR_BYTES else (2,):
            refused = three.cli(number, "volume", "restore", name, str(archive), timeout_s=240)
            assert (refused.returncode, f"no room on disk for volume '{name}'" in refused.stderr) == (1, True), refused
            wait_until(lambda: not _list_partial_restores(volume), 20, "nothing half restored is left")
            assert compute_digest(volume) == before
        assert run_cli_json(three, 2, "volume", "restore", name, str(small))["files"] == 1, "what fits is restored"


@contextmanager
def _on_small_disk(folder: Path, free_bytes: int) -> Iterator[None]:
    """Puts an engine's volumes on a file system with so much room."""
    aside = folder.with_name("aside")
    folder.rename(aside)
    used_bytes = sum(path.lstat().st_blocks * 512 for path in aside.rglob("*"))
    with small_disk(folder, used_bytes + free_bytes):
        subprocess.run(["cp", "-a", f"{aside}/.", folder], check=True)
        yield
        subprocess.run(["cp", "-a", f"{folder}/.", aside], check=True)
    aside.rename(folder)


def test_copies_and_moves_keep_the_data(three: Cluster) -> None:
    before = create_filled_volume(three, "travels", 1_000_000)
    with three.client(1) as client:
        home = client.get("/api/volumes/travels").json()["data"]["node_id"]
    run_cli_json(three, 2, "volume", "snapshot", "travels", "monday")
    run_cli_json(three, 3, "volume", "clone", "travels", "double")
    assert compute_digest(directory_of(three, "double")) == before
    (directory_of(three, "travels") / "more").touch()
    run_cli_json(three, 1, "volume", "rollback", "travels", "monday")
    assert compute_digest(directory_of(three, "travels")) == before
    target = next(node for node in three.nodes if node.name != home)
    assert run_cli_json(three, 1, "volume", "move", "travels", target.name)["node_id"] == target.name

    def only_there() -> bool:
        found = list_directories(three, "travels")
        return [path.relative_to(three.data_dir).parts[0] for path in found] == [target.name]

    wait_until(only_there, 20, "the old node has removed it")
    assert compute_digest(directory_of(three, "travels")) == before
    with three.client(2) as client:
        assert client.post("/api/scale", json={"name": "uses-travels", "replicas": 1}).status_code == 200
    wait_running(three, 1, "uses-travels", 1)
    (user,) = containers(three, 1, "uses-travels")
    assert user["node_id"] == target.name, "its app follows it"


@pytest.fixture
def volume_with_data(three: Cluster) -> Iterator[tuple[str, str]]:
    """The node of a volume with data, and the digest of the data. At the end, all nodes run."""
    before = create_filled_volume(three, "kept", 1_000_000)
    yield get_from_api(three, 1, "/volumes/kept")["node_id"], before
    for node in three.nodes:
        if not node.is_running():
            node.start()
    three.wait_ready([node.number for node in three.nodes])


def test_scheduled_backups_continue_after_the_leader_is_killed(
    three: Cluster, volume_with_data: tuple[str, str], tmp_path: Path
) -> None:
    home, before = volume_with_data
    kept, secret = tmp_path / "kept", tmp_path / "secret"
    kept.mkdir()
    secret.write_text("correct horse")
    asked = find_node(three, home).number
    options = ("--volume", "kept", "--directory", str(kept), "--schedule", "* * * * * *", "--keep-count", "2")
    run_cli_json(three, 2, "volume", "backup-schedule", "create", "all", *options)
    folder = kept / "all"
    wait_until(lambda: folder.is_dir() and len(numbers_in(folder)) >= 2, 30, "backups come by themselves")

    move_leader_away(three, home).kill9()
    made = numbers_in(folder)[-1]
    wait_until(lambda: numbers_in(folder)[-1] >= made + 2, 60, "and go on under another leader")
    shown = schedule_of(three, asked, "all")
    assert (shown["failures"], shown["last_error"]) == (0, None)
    assert len(numbers_in(folder)) <= 3, "two, and one that is just there"

    changed = ("--suspend", "--passphrase-file", str(secret))
    run_cli_json(three, asked, "volume", "backup-schedule", "update", "all", *changed)
    wait_until(lambda: schedule_of(three, asked, "all")["status"] != "running", 20, "the last one is done")
    kept.rename(tmp_path / "unmounted")
    failed = three.cli(asked, "volume", "backup-schedule", "run", "all", "--wait")
    assert (failed.returncode, "there is no directory" in failed.stderr) == (1, True), failed.stderr
    assert backup_alerts(three, asked) == ["volume/kept"]
    (tmp_path / "unmounted").rename(kept)
    done = run_cli_json(three, asked, "volume", "backup-schedule", "run", "all", "--wait")
    assert (folder / done["stored"]).read_bytes().startswith(MAGIC)
    assert backup_alerts(three, asked) == []

    (directory_of(three, "kept") / "deep/er/random").write_bytes(b"spoilt")
    assert run_cli_json(three, asked, "volume", "backup-schedule", "restore", "all")["bytes"] == 1_000_000
    assert compute_digest(directory_of(three, "kept")) == before
    with three.client(asked) as client:
        assert client.delete("/api/backup-schedules/all").status_code == 200


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_a_backup_is_retried_after_its_node_was_killed(three: Cluster, tmp_path: Path) -> None:
    """With 200 MB, the backup takes long enough to kill the node meanwhile."""
    before = create_filled_volume(three, "large", BAR_BYTES)
    home = find_node(three, get_from_api(three, 1, "/volumes/large")["node_id"])
    kept = tmp_path / "kept"
    kept.mkdir()
    asked = next(node.number for node in three.nodes if node is not home)
    options = ("--schedule", "@yearly", "--compression", "gzip")
    run_cli_json(
        three,
        asked,
        "volume",
        "backup-schedule",
        "create",
        "big",
        "--volume",
        "large",
        "--directory",
        str(kept),
        *options,
    )
    run_cli_json(three, asked, "volume", "backup-schedule", "run", "big")
    wait_until(lambda: list(kept.glob("big/.*.unfinished")), 20, "it is being written")
    time.sleep(0.3)
    home.kill9()
    assert numbers_in(kept / "big") == [], "nothing looks whole"
    home.start()
    three.wait_ready([node.number for node in three.nodes])
    wait_until(lambda: numbers_in(kept / "big"), 180, "the repeated backup")
    wait_until(lambda: schedule_of(three, asked, "big")["status"] == "succeeded", 20, "the status of the schedule")
    assert not list(kept.glob("big/.*"))
    (directory_of(three, "large") / "deep/er/random").write_bytes(b"spoilt")
    assert run_cli_json(three, asked, "volume", "backup-schedule", "restore", "big")["bytes"] == BAR_BYTES
    assert compute_digest(directory_of(three, "large")) == before


@pytest.mark.docker
def test_volumes_of_each_type_are_mounted_in_a_container(docker_host: str, tmp_path: Path) -> None:
    """Tests with a single daemon, since only the mounts differ from the process engine."""
    host = tmp_path / "host"
    host.mkdir()
    (host / "given").write_text("by the host")
    looks = "echo kept > /local/file; cat /host/given; df /memory"
    command = ["sh", "-c", f'trap "exit 0" TERM; {looks}; while :; do sleep 0.1; done']
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster:
        run_cli_json(cluster, 1, "volume", "create", "host", "--type", "hostpath", "--path", str(host))
        run_cli_json(cluster, 1, "volume", "create", "memory", "--type", "ephemeral", "--size", "1M")
        run_cli_json(cluster, 1, "volume", "create", "held", "--size", "10M", "--without-quota", "refuse")
        names = {"data": "/local", "host": "/host", "memory": "/memory"}
        mounts = [{"name": name, "mount_path": path} for name, path in names.items()]
        body = {"name": "app", "image": "busybox:local", "command": command, "volumes": mounts, "replicas": 1}
        deploy(cluster, 1, body)
        seen = ""

        def is_complete() -> bool:
            nonlocal seen
            seen = cluster.cli(1, "app", "logs", "app").stdout
            return "/memory" in seen

        wait_until(is_complete, 60, "the app's log")
        assert "by the host" in seen
        assert "tmpfs" in seen
        assert " 1024 " in seen, "of a size of its own"
        assert run_cli_json(cluster, 1, "volume", "usage", "data")["bytes"] == len("kept\n")
        far = ("--type", "network", "--filesystem", "none-such", "--from-server", "127.0.0.1", "--path", "/x")
        run_cli_json(cluster, 1, "volume", "create", "far", *far)
        for name in ("held", "far"):
            refused = {**body, "name": name, "volumes": [{"name": name, "mount_path": "/x"}]}
            deploy(cluster, 1, refused, running=False)

        def is_reported(app: str, reason: str) -> bool:
            with cluster.client(1) as client:
                return reason in client.get(f"/api/apps/{app}").text

        reasons = {"held": "its size cannot be enforced on this node", "far": "machine has no such file system"}
        for name, reason in reasons.items():
            wait_until(lambda n=name, r=reason: is_reported(n, r), 60, f"{name} to be reported with the reason")
