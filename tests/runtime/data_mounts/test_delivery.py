"""Tests the delivery of secrets and configs to containers of real engines."""

from collections.abc import AsyncIterator

import pytest
import trio

from consensus.commands import CreateConfigFile, CreateDeployment, CreateSecret, DeleteApp, LabelNode, UpdateSecret
from consensus.model.config_file import ConfigFile
from consensus.model.deployment import Change
from consensus.model.mounts import DataKind, DataMount, ScratchMount, VolumeMount
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.model.task import Task
from runtime.data_mounts import delivery
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.data_mounts.memory_folder import MemoryFolder, default_path
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import NODE, LocalCluster
from tests.runtime.place import Place, all_serving, running, spec_of_web
from tests.support.waiting import wait_until_async

SEALED = SealedValue(sealed=b"x", data_key=DataKey(id="k", key_sealed=b"k", created_at_s=1.0))
LOOP = "trap 'echo got $(cat run/secrets/password)' HUP; echo ready; while :; do sleep 0.1; done"


class Values:
    """Each version of a row has a value that names it."""

    def value(self, kind: DataKind, name: str, version: int) -> bytes:
        if name == "lost":
            raise LookupError(f"{kind} {name!r} was sealed with a lost key")
        return f"{name}-{version}".encode()


@pytest.fixture
async def memory(place: Place) -> AsyncIterator[MemoryFolder]:
    # Not below `tmp_path`, where only root gets.
    folder = MemoryFolder(default_path(place.cluster_id))
    place.data = SecretAndConfigDelivery(place.cluster.fsm, place.engine, folder, Values())
    about = {"created_at_s": 1.0, "created_by": "a", "updated_at_s": 1.0, "updated_by": "a"}
    for name in ("password", "lost"):
        await place.cluster.do(CreateSecret(row=Secret(name=name, **about), value=SEALED))
    await place.cluster.do(CreateConfigFile(row=ConfigFile(name="motd", **about), content=b"hello"))
    yield folder
    folder.remove()


async def is_memory_folder_removed(memory: MemoryFolder) -> bool:
    return not memory.path.exists()


async def read_in_container(place: Place, task: Task, script: str) -> str:
    assert task.status.engine_id is not None
    done = await place.engine.exec(task.status.engine_id, ["sh", "-c", script], timeout_s=60)
    assert done.exit_code == 0, done.output
    return done.output.decode()


@pytest.mark.needs("root")
async def test_files_and_variables_are_added_changed_and_removed(place: Place, memory: MemoryFolder) -> None:
    """A container without root's rights reads them. They come back after a restart of the machine."""
    secrets = [
        DataMount(name="password", mode="0400", uid=999, on_change="signal"),
        DataMount(name="password", env="PASSWORD", on_change="none"),
    ]
    configs = [DataMount(name="motd", target="/etc/motd")]
    is_docker = place.engine.name == "docker"
    # The usual settings of a container without rights, in which only `/run` can be written.
    strict = {"read_only": True, "scratch": [ScratchMount(mount_path="/run", memory=True)]} if is_docker else {}
    async with running(place):
        await place.cluster.deploy(spec_of_web(LOOP, secrets=secrets, configs=configs, user="999", **strict))
        (task,) = await place.until(all_serving(1))
        everything = "cat run/secrets/password etc/motd; echo $PASSWORD"
        assert await read_in_container(place, task, everything) == "password-1motd-1password-1\n"

        assert task.status.engine_id is not None
        async with place.engine.logs(task.status.engine_id, follow=True) as lines:
            with trio.fail_after(60):
                while "ready" not in str(await anext(lines)):
                    pass
                await place.cluster.do(UpdateSecret(name="password", by="a", version=2, value=SEALED))
                change = CreateDeployment(app="web", change=Change(), execute=True, reason="a new version")
                await place.cluster.do(change)
                # The shell may first report that the signal ended its `sleep`, too.
                while "got password-2" not in str(await anext(lines)):
                    pass
        assert await read_in_container(place, task, everything) == "password-2motd-1password-1\n"

        for path in (memory.path / task.id).rglob("*"):
            if path.is_file():
                path.unlink()
        await place.engine.kill(task.status.engine_id)
        (task,) = await place.until(lambda tasks: all_serving(1)(tasks) and tasks[0].status.restart_count == 1)
        assert await read_in_container(place, task, everything) == "password-2motd-1password-1\n"
        await place.cluster.do(DeleteApp(name="web"))
        await place.until(lambda tasks: not tasks)
        await wait_until_async(lambda: is_memory_folder_removed(memory), 60, "the end of the files")


async def test_an_engine_on_another_machine_gets_no_files(place: Place, memory: MemoryFolder) -> None:
    place.data = SecretAndConfigDelivery(place.cluster.fsm, place.engine, memory, Values(), remote=True)
    async with running(place):
        await place.cluster.deploy(spec_of_web(LOOP, secrets=[DataMount(name="password")]))
        (task,) = await place.until(lambda tasks: any(task.status.state.terminal for task in tasks))
        assert task.status.message == (
            "secret 'password' version 1: the container engine is on another machine, so it gets no files: use env"
        )


@pytest.mark.needs("root")
async def test_an_unreadable_value_fails_the_task_and_is_named_in_the_error(place: Place, memory: MemoryFolder) -> None:
    async with running(place):
        await place.cluster.deploy(spec_of_web(LOOP, secrets=[DataMount(name="lost")]))
        (task,) = await place.until(lambda tasks: any(task.status.state.terminal for task in tasks))
        assert task.status.message == "secret 'lost' was sealed with a lost key"


@pytest.mark.needs("root")
async def test_files_are_rewritten_only_after_a_failure_or_a_change(
    memory_folder: MemoryFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node may lack the new key of a rotation for a moment."""
    monkeypatch.setattr(delivery, "_RETRY_S", 0.05)
    cluster, opened = LocalCluster(), []

    class Opened(Values):
        def value(self, kind: DataKind, name: str, version: int) -> bytes:
            opened.append(version)
            if opened.count(2) == 1:
                raise LookupError("sealed with a key that this node does not have")
            return super().value(kind, name, version)

    data = SecretAndConfigDelivery(cluster.fsm, FakeEngine(), memory_folder, Opened())
    about = {"created_at_s": 1.0, "created_by": "a", "updated_at_s": 1.0, "updated_by": "a"}
    await cluster.add_node()
    await cluster.do(CreateSecret(row=Secret(name="password", **about), value=SEALED))
    own = VolumeMount(name="data", mount_path="/data", per_replica=True)
    spec = spec_of_web(LOOP, secrets=[DataMount(name="password", on_change="write")], volumes=[own])
    (task_id,) = await cluster.deploy(spec)
    await data.write_container_files(task_id, cluster.fsm.state.resolve_task_spec(cluster.fsm.state.tasks[task_id]))
    file = memory_folder.path / task_id / "_main/files/run/secrets/password"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(data.keep_files_updated, NODE, cluster.caught_up, lambda _: None)
        await cluster.do(UpdateSecret(name="password", by="a", version=2, value=SEALED))
        await cluster.do(CreateDeployment(app="web", change=Change(), execute=True, reason="a new version"))
        with trio.fail_after(60):
            while file.read_text() != "password-2":  # noqa: ASYNC110
                await trio.sleep(0.01)
        before = len(opened)
        for i in range(3):
            await cluster.do(LabelNode(node_id=NODE, labels={"a": str(i)}))
            await trio.sleep(2 * delivery._BATCH_S)
        assert len(opened) == before
        nursery.cancel_scope.cancel()
