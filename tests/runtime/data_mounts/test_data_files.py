"""Tests the files of secrets and configs, with a real tmpfs and without one."""

import os
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from consensus.model.container_settings import ContainerSettings
from consensus.model.mounts import DataDirectory, DataMount, ScratchMount
from runtime.data_mounts import files
from runtime.data_mounts.memory_folder import MemoryFolder, find_mount_point
from runtime.data_mounts.plan import SecretOrConfigVersion, path_on_node, plan_data_mounts

ROOT = os.geteuid() == 0
SETTINGS = ContainerSettings(
    secrets=[
        DataMount(name="password", version=1, mode="0400", uid=999 if ROOT else None),
        DataMount(name="shop/token", pinned=2, env="TOKEN"),
        DataMount(name="key", version=1, target="tls/key.pem"),
    ],
    configs=[
        DataMount(name="nginx.conf", pinned=3, target="/etc/nginx/nginx.conf", on_change="signal"),
        DataMount(name="motd", version=1),
        DataMount(name="app.yaml", pinned=1, target="/run/configs/app.yaml", on_change="write", signal="SIGUSR1"),
    ],
)


def test_a_mount_plan_uses_two_directory_mounts_and_single_file_mounts_for_the_rest() -> None:
    plan = plan_data_mounts(SETTINGS, Path("/mem"))
    assert [(mount.source, mount.target, mount.read_only) for mount in plan.mounts] == [
        ("/mem/files/run/secrets", "/run/secrets", True),
        ("/mem/files/etc/nginx/nginx.conf", "/etc/nginx/nginx.conf", True),
        ("/mem/files/motd", "/motd", True),
        ("/mem/files/run/configs", "/run/configs", True),
    ]
    assert plan.variables == {"TOKEN": SecretOrConfigVersion("secret", "shop/token", 2)}
    assert [(file.path, file.in_place, file.signal) for file in plan.files] == [
        ("/run/secrets/password", False, ""),
        ("/run/secrets/tls/key.pem", False, ""),
        ("/etc/nginx/nginx.conf", True, "SIGHUP"),
        ("/motd", True, ""),
        ("/run/configs/app.yaml", False, ""),
    ]


@pytest.mark.needs("root")
def test_a_file_gets_its_owner(tmp_path: Path) -> None:
    folder = tmp_path / "_main"
    files.write(folder, plan_data_mounts(SETTINGS, folder), lambda version: b"value")
    assert path_on_node(folder, "/run/secrets/password").stat().st_uid == 999


def test_files_are_written_replaced_and_removed(tmp_path: Path) -> None:
    """A single file keeps its inode, because a container would not see its successor; other files are replaced."""
    folder, plan = tmp_path / "task" / "_main", plan_data_mounts(SETTINGS, tmp_path / "task" / "_main")
    tmp_path.joinpath("task").mkdir()
    assert len(files.write(folder, plan, lambda version: f"{version} one".encode())) == 5
    assert files.write(folder, plan, lambda version: f"{version} one".encode()) == []
    password, nginx = path_on_node(folder, "/run/secrets/password"), path_on_node(folder, "/etc/nginx/nginx.conf")
    assert password.stat().st_mode & 0o777 == 0o400
    assert password.stat().st_uid == (999 if ROOT else os.geteuid())
    assert (folder / files.VARIABLES).stat().st_mode & 0o777 == 0o600
    assert folder.stat().st_mode & 0o777 == 0o700
    inodes = password.stat().st_ino, nginx.stat().st_ino
    with password.open() as reader:
        changed = files.write(folder, plan, lambda version: b"2")
        assert reader.read() == "secret 'password' version 1 one"
    assert len(changed) == 5
    assert nginx.read_bytes() == password.read_bytes() == b"2"
    assert nginx.stat().st_ino == inodes[1]
    assert password.stat().st_ino != inodes[0]
    assert password.stat().st_mode & 0o777 == 0o400
    files.write(folder, plan_data_mounts(ContainerSettings(configs=SETTINGS.configs), folder), lambda version: b"2")
    assert not password.exists()
    assert {path.name for path in folder.iterdir()} == {"files", files.VARIABLES}


@pytest.mark.needs("root")
def test_the_reader_cannot_replace_files() -> None:
    """Otherwise, a process without rights could lead the daemon's next write to any file of the machine."""
    with TemporaryDirectory(dir="/dev/shm") as place:
        Path(place).chmod(0o711)
        folder = Path(place) / "task" / "_main"
        files.write(folder, plan_data_mounts(SETTINGS, folder), lambda _: b"text", reader=999)
        other = {"user": 998, "group": 998, "extra_groups": [], "capture_output": True}
        read = ["cat", str(path_on_node(folder, "/motd"))]
        assert subprocess.run(read, **{**other, "user": 999}).stdout == b"text"
        assert subprocess.run(read, **other).stdout == b""
        assert subprocess.run(["mv", str(folder / "files"), str(folder / "gone")], **{**other, "user": 999}).returncode


def test_a_variable_must_be_text(tmp_path: Path) -> None:
    settings = ContainerSettings(secrets=[DataMount(name="blob", version=1, env="BLOB")])
    for value in (b"\xff", b"a\0b"):
        with pytest.raises(files.NotText, match="secret 'blob' version 1 is not text"):
            files.write(tmp_path / "main", plan_data_mounts(settings, tmp_path / "main"), lambda _, value=value: value)


@pytest.mark.needs("root")
def test_the_folder_is_in_memory_and_leaves_nothing(memory_folder: MemoryFolder) -> None:
    path = memory_folder.open()
    assert memory_folder.open() == path
    where = find_mount_point(path.stat().st_dev, Path("/proc/self/mountinfo").read_text())
    assert where is not None
    assert where.file_system == "tmpfs"
    (path / "task").mkdir()
    memory_folder.close()
    assert path.is_mount()
    (path / "task").rmdir()
    memory_folder.close()
    assert not path.exists()


@pytest.mark.needs("root")
def test_a_folder_of_another_user_is_refused(tmp_path: Path) -> None:
    (tmp_path / "theirs").mkdir()
    os.chown(tmp_path / "theirs", 999, 999)
    (tmp_path / "link").symlink_to(tmp_path)
    for name in ("theirs", "link"):
        with pytest.raises(PermissionError, match="expected a folder of the daemon's own user"):
            MemoryFolder(tmp_path / name / "node").open()


def test_mountinfo_gives_the_file_system_and_its_namespace() -> None:
    """The second line is as in a systemd service with ProtectSystem, whose mounts the engine does not see."""
    text = (
        "24 30 0:22 / /run rw,nosuid shared:5 - tmpfs tmpfs rw,size=100k\n"
        "90 30 8:1 / /run/x rw shared:9 master:5 - ext4 /dev/sda1 rw\n"
    )
    run, other = find_mount_point(os.makedev(0, 22), text), find_mount_point(os.makedev(8, 1), text)
    assert run is not None
    assert other is not None
    assert (run.file_system, run.receives) == ("tmpfs", False)
    assert (other.file_system, other.receives) == ("ext4", True)
    assert find_mount_point(os.makedev(9, 9), text) is None


def test_a_directory_is_mounted_whole_with_the_mount_points_of_others(tmp_path: Path) -> None:
    settings = ContainerSettings(
        data_directories=[DataDirectory(mount_path="/www", empty=[".gitkeep", "none/"])],
        scratch=[ScratchMount(mount_path="/www/cache")],
        configs=[
            DataMount(name="page", version=1, target="/www/sub/page"),
            DataMount(name="state", version=1, target="/www/state", writable=True),
            DataMount(name="seed", version=1, target="/www/cache/seed"),
        ],
    )
    folder = tmp_path / "task/_main"
    plan = plan_data_mounts(settings, folder)
    mounts = [(mount.target, mount.read_only) for mount in plan.mounts]
    assert mounts == [("/www", True), ("/www/state", False), ("/www/cache/seed", True)]
    for _ in range(2):
        files.write(folder, plan, lambda version: b"x")
        found = {path.name: path.is_dir() for path in path_on_node(folder, "/www").iterdir()}
        assert found == {".gitkeep": False, "none": True, "cache": True, "sub": True, "state": False}


def test_a_writable_file_keeps_its_changes_until_it_gets_another_version(tmp_path: Path) -> None:
    folder = tmp_path / "task/_main"

    def write(version: int) -> str:
        settings = ContainerSettings(configs=[DataMount(name="state", version=version, mode="0644", writable=True)])
        files.write(folder, plan_data_mounts(settings, folder), lambda value: f"version {value.version}".encode())
        return path_on_node(folder, "/state").read_text()

    assert write(1) == "version 1"
    path_on_node(folder, "/state").write_text("changed")
    path_on_node(folder, "/state").chmod(0o600)
    assert (write(1), path_on_node(folder, "/state").stat().st_mode & 0o777) == ("changed", 0o600)
    assert write(2) == "version 2"
