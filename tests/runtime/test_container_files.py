"""Tests the mounts and scratch directories of containers, with real engines."""

from pathlib import Path
from typing import Any

import pytest
import trio

from consensus.commands import DeleteApp
from consensus.model.mounts import BindMount, ScratchMount, VolumeMount
from consensus.model.restart_policy import RestartPolicy
from consensus.model.side_container import SideContainer
from consensus.model.task import Task, TaskState
from runtime import labels
from tests.runtime.local_cluster import NODE
from tests.runtime.place import Place, all_serving, running, spec_of_web
from tests.support.images import BUSYBOX_IMAGE


async def read_command_output(place: Place, task: Task, script: str) -> str:
    assert task.status.engine_id is not None
    done = await place.engine.exec(task.status.engine_id, ["/bin/sh", "-c", script], timeout_s=60)
    return done.output.decode()


async def scratch_left(place: Place) -> bool:
    own = {**labels.make_node_ownership_labels(place.cluster_id, NODE), labels.SCRATCH: "yes"}
    return bool(await place.engine.list_volumes(own))


@pytest.mark.slow
async def test_scratch_directories_and_binds_are_mounted(place: Place, tmp_path: Path) -> None:
    """A scratch directory survives a restart of its container, but not its replica, even if the daemon is away when the
    app is deleted. A path of the node that does not exist yet is awaited, and not created."""
    late = tmp_path / "late"
    (tmp_path / "motd").write_text("hello")
    # The process engine has no mounts: it links them below the container's working directory.
    dot = "." if place.engine.name == "process" else ""
    spec: Any = spec_of_web(
        f"date >> {dot}/var/cache/web/starts; date >> {dot}/run/starts; exec sleep 1000",
        scratch=[
            ScratchMount(mount_path="/var/cache/web"),
            ScratchMount(mount_path="/run", memory=True),
            ScratchMount(mount_path="/shared", name="shared"),
        ],
        binds=[
            BindMount(host_path=str(late), mount_path="/late"),
            BindMount(host_path=str(tmp_path / "motd"), mount_path="/etc/motd", read_only=True),
        ],
        restart=RestartPolicy(policy="always", backoff="100ms"),
    )
    async with running(place):
        await place.cluster.deploy(spec)
        (task,) = await place.until(lambda tasks: tasks[0].status.state is TaskState.FAILED)
        assert task.status.message == f"node {NODE} has no {late}, which the container mounts"
        assert not late.exists()
        late.mkdir(mode=0o777)
        (task,) = await place.until(all_serving(1))
        assert await read_command_output(place, task, f"cat {dot}/etc/motd; touch {dot}/late/new") == "hello"
        assert (late / "new").exists()
        # A container runs before its script has written anything.
        written = f"until [ -s {dot}/run/starts ]; do sleep 0.05; done"
        await read_command_output(place, task, written)
        assert task.status.engine_id is not None
        await place.engine.kill(task.status.engine_id)
        restarts = task.status.restart_count
        (task,) = await place.until(lambda tasks: tasks[0].status.restart_count > restarts and tasks[0].serving)
        assert (
            await read_command_output(
                place, task, f"{written}; cat {dot}/var/cache/web/starts | wc -l; cat {dot}/run/starts | wc -l"
            )
            == "2\n1\n"
        )
        assert await scratch_left(place)
    await place.cluster.do(DeleteApp(name="web"))
    async with running(place):
        await place.until(lambda tasks: not tasks)
        with trio.fail_after(60):
            while await scratch_left(place):  # noqa: ASYNC110
                await trio.sleep(0.05)


async def test_a_path_that_the_disk_refuses_fails_only_its_task(place: Place) -> None:
    long = VolumeMount(name="data", mount_path="/data", sub_path="a" * 300)
    async with running(place):
        await place.cluster.deploy(spec_of_web("exec sleep 1000", volumes=[long]))
        (task,) = await place.until(lambda tasks: tasks[0].status.state is TaskState.FAILED)
        assert "File name too long" in task.status.message
        await place.cluster.deploy(spec_of_web("exec sleep 1000", name="other"))
        await place.until(lambda tasks: any(task.serving for task in tasks))


@pytest.mark.slow
async def test_containers_of_a_replica_share_a_directory(place: Place) -> None:
    """The containers of a replica share a directory, also in memory, and it outlives a restart of each of them."""
    dot = "." if place.engine.name == "process" else ""
    shared = [
        ScratchMount(mount_path="/run/shared", name="run", memory=True),
        ScratchMount(mount_path="/var/shared", name="var"),
    ]
    side = SideContainer(
        name="side",
        image=BUSYBOX_IMAGE,
        command=["/bin/sh", "-c", f"echo side >> {dot}/run/shared/who; echo side >> {dot}/var/shared/who; sleep 1000"],
        user="1000:1000" if dot == "" else None,
        scratch=shared,
    )
    script = f"echo main >> {dot}/run/shared/who; echo main >> {dot}/var/shared/who; exec sleep 1000"
    async with running(place):
        await place.cluster.deploy(spec_of_web(script, sidecars=[side], scratch=shared))
        (task,) = await place.until(all_serving(1))
        assert task.status.engine_id is not None
        await wait_for_shared_lines(place, task, dot, ["main", "side"])
        await place.engine.kill(task.status.engine_id)
        (task,) = await place.until(lambda tasks: tasks[0].status.restart_count > 0 and tasks[0].serving)
        await wait_for_shared_lines(place, task, dot, ["main", "main", "side"])


async def wait_for_shared_lines(place: Place, task: Task, dot: str, expected: list[str]) -> None:
    """Returns when both shared directories have exactly these lines: containers run before their scripts have written
    them."""
    for path in ("run", "var"):
        found: list[str] = []
        with trio.move_on_after(60):
            while found != expected:
                found = sorted((await read_command_output(place, task, f"cat {dot}/{path}/shared/who")).split())
        assert found == expected
