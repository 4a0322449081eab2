"""Tests the search for containers that Docker no longer lists. tests/e2e/test_classic_store.py has a real case."""

import pytest

from runtime.engine.cgroups import Cgroups
from runtime.engine.docker.forgotten_containers import find_forgotten_writer
from runtime.engine.errors import ContainerNotFound

ID, PID, PATH = "ab" * 32, 5_000_000, "/srv/my pool/rows"
OWN = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:40 /top /srv/my\\040pool rw - btrfs /dev/loop0 rw\n"


async def inspect_unknown(engine_id):
    raise ContainerNotFound(engine_id)


def make_machine(folder, mount, group=f"pids/hivemind/{ID}"):
    files = {
        f"cgroup/{group}/cgroup.procs": f"0\n{PID}\n",
        "proc/self/mountinfo": OWN,
        f"proc/{PID}/mountinfo": f"9 8 {mount} - btrfs /dev/loop0 rw\n",
    }
    for name, text in (files | ({} if group.startswith("pids/") else {"cgroup/cgroup.controllers": ""})).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return Cgroups(folder / "cgroup", folder / "proc")


@pytest.mark.parametrize(
    ("mount", "is_writer"),
    [
        ("0:40 /top/rows /data rw,relatime", True),
        ("0:40 /top/rows/inner /data rw", True),
        ("0:40 /top/rows /data ro,relatime", False),
        ("0:40 /top/rows-2 /data rw", False),
        ("0:40 /top /data rw", False),
        ("0:41 /top/rows /data rw", False),
    ],
)
async def test_only_a_writable_mount_of_the_directory_counts(tmp_path, mount, is_writer):
    found = await find_forgotten_writer(make_machine(tmp_path, mount), [PATH], inspect_unknown)
    assert (found is not None) == is_writer


@pytest.mark.parametrize(
    "group",
    [
        f"pids/hivemind/{ID}",
        f"docker/{ID}/init",
        f"hivemind.slice/docker-{ID}.scope",
        f"system.slice/docker-{ID}.scope",
    ],
)
async def test_a_writer_is_found_with_each_cgroup_driver_unless_docker_lists_it(tmp_path, group):
    async def inspect_known(engine_id):
        assert engine_id == ID

    cgroups = make_machine(tmp_path, "0:40 /top/rows /data rw", group)
    found = await find_forgotten_writer(cgroups, [PATH], inspect_unknown)
    assert (found.engine_id, found.pid, found.path) == (ID, PID, PATH)
    assert await find_forgotten_writer(cgroups, [PATH], inspect_known) is None
