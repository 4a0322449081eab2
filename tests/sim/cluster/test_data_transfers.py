"""Tests that a volume added to a service receives the old container's files, despite failures during the copy."""

import json
import time
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from api.deploy_engine.check import writable_layer_data
from runtime.engine.errors import EngineError
from runtime.volumes.layers import container_copy
from tests.support.simulated.engine import SimulatedEngine
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
PATH = "/app/uploads"


class Shop:
    """Its containers have `layers`, the files at PATH by node and container. Reading them takes `copy_s`."""

    def __init__(self, simulate, folder, patch, *, nodes=1, **service):
        self.layers, self.copy_s, self.problem, self.is_copying = {}, 0.0, "", False
        self.entry, info = 1, SimulatedEngine.info

        async def report_docker(engine):
            return replace(await info(engine), name="docker")

        patch.setattr(SimulatedEngine, "info", report_docker)
        patch.setattr(SimulatedEngine, "read_files", lambda *arguments: self._read_files(*arguments))
        patch.setattr(SimulatedEngine, "list_changes", lambda *arguments: self._list_changes(*arguments))
        patch.setattr(container_copy, "unpack_archive_into_volume", self._fill_volume)
        self.cluster = simulate(nodes=nodes, programs={"app": self._serve}, options=("--runtime", "docker"))
        web = {"image": "app:local", "pull_policy": "never", "command": ["app"], **service}
        project = {"name": "shop", "services": {"web": web}, "volumes": {"other": {}}}
        (folder / "compose.yaml").write_text(json.dumps(project))
        self.run("stack", "deploy", "-f", str(folder / "compose.yaml"))
        self.first = self.cluster.list_running()[0]
        self.node, self.layer = self.cluster.node(self.first.node), self.layers[self.first.spec.name]
        self.layer["a"] = b"one"
        self.entry = next((node.number for node in self.cluster.nodes if node is not self.node), 1)

    async def _serve(self, process):
        self.layers.setdefault(process.spec.name, {})
        return 1 if "CRASH" in process.env else await trio.sleep_forever()

    @asynccontextmanager
    async def _read_files(self, engine, engine_id, path):
        container = await engine.inspect(engine_id)
        assert container.status == "exited"
        yield self._list_chunks(self.layers[container.name])

    async def _list_changes(self, engine, engine_id):
        return {f"{PATH}/{name}": True for name in self.layers[(await engine.inspect(engine_id)).name]}

    async def _list_chunks(self, files):
        self.is_copying = True
        for _ in range(10):
            await trio.sleep(self.copy_s / 10)
            yield b""
        if self.problem:
            raise EngineError(self.problem)
        yield json.dumps({name: data.decode() for name, data in files.items()}).encode()

    async def _fill_volume(self, engine, volume, archive, *_):
        """The real function needs threads."""
        for name, text in json.loads(b"".join([chunk async for chunk in archive])).items():
            (engine._find_volume(volume.name) / name).write_text(text)

    def run(self, *words):
        done = self.cluster.cli(self.entry, *words, timeout_s=2000)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def ask(self, method, path, body=None):
        with self.cluster.client(self.entry) as client:
            answer = client.request(method, f"/api{path}", json=body)
        assert answer.status_code < 300, answer.text
        return answer.json()["data"]

    def mount(self, **more):
        patch = {"volumes": [{"name": "uploads", "mount_path": PATH}], **more}
        return self.ask("PATCH", "/stacks/shop/settings", {"services": {"web": {"patch": patch}}})["warnings"]

    def settle(self, status, containers=1):
        """Return the stack's message once it has no deploy, `status` and that many containers."""
        read = partial(self.ask, "GET", "/stacks/shop")
        wait_until(lambda: read()["summary"]["tone"] != "busy", 3000.0, lambda: str(read()), poll_s=2.0)
        wait_until(lambda: len(self.list_containers()) == containers, 5.0, lambda: str(self.list_containers()))
        summary = read()["summary"]
        assert summary["status"] == status, summary
        return summary["message"]

    def list_containers(self):
        found = (each for node in self.cluster.nodes for each in node.engine.containers.values())
        return [each for each in found if not each.name.endswith("_network")]

    def list_kept(self):
        return json.loads(self.cluster.cli(self.entry, "volume", "kept", "ls", "-n", "shop", "-o", "json").stdout)

    def read_volumes(self):
        """Return the files of all copies of all volumes."""
        tops = (node.engine._find_volume(name) for node in self.cluster.nodes for name in node.engine.volumes)
        return {file.name: file.read_bytes() for top in tops for file in top.iterdir()}

    def unmount(self):
        return self.ask("PATCH", "/stacks/shop/settings", {"services": {"web": {"unset": ["volumes"]}}})["warnings"]

    def read_files(self):
        """Return what the running container has at PATH."""
        (process,) = (each for each in self.cluster.list_running() if each.argv[0] == "app")
        if PATH not in process.volumes:
            return self.layers[process.spec.name]
        return {file.name: file.read_bytes() for file in process.volumes[PATH].iterdir()}


@pytest.fixture
def start(simulate, tmp_path, monkeypatch):
    return partial(Shop, simulate, tmp_path, monkeypatch)


def test_a_failed_copy_rolls_back_to_the_old_container_and_a_retry_copies_newer_files(start):
    shop = start()
    shop.problem = "no space left"
    shop.mount()
    assert "cannot be copied into volume uploads: no space left" in shop.settle("deploy_failed")
    assert shop.read_files() == {"a": b"one"}

    shop.problem = ""
    shop.mount(env={"CRASH": "1"})
    shop.settle("deploy_failed")
    assert shop.read_files() is shop.layer

    shop.layer["b"] = b"two"
    assert shop.mount() == []
    shop.settle("running")
    assert shop.read_files() == {"a": b"one", "b": b"two"}
    assert shop.list_containers()[0].name != shop.first.spec.name


@pytest.mark.parametrize("written", [{"b": b"two"}, pytest.param({}, marks=pytest.mark.soak)])
def test_files_written_without_the_volume_become_a_retained_copy(start, written):
    shop = start()
    shop.mount()
    shop.settle("running")
    assert "no longer has the files of volume uploads at /app/uploads" in shop.unmount()[0]
    shop.settle("running")
    shop.read_files().update(written)
    assert "has data of its own" in shop.mount()[0]
    shop.settle("running")
    assert shop.read_files() == {"a": b"one"}
    # Simulated time for the cleaner's report, which must not come if nothing was written.
    time.sleep(120)
    assert (shop.read_volumes(), len(shop.list_kept())) == ({"a": b"one"} | written, len(written))


@pytest.mark.parametrize(
    "fault", ["power", *(pytest.param(each, marks=pytest.mark.soak) for each in ("daemon", "none"))]
)
def test_the_new_container_stays_on_the_same_node_and_an_interrupted_copy_is_repeated(start, fault):
    shop = start(nodes=3)
    # Longer than the deadline of a rollout.
    shop.copy_s = 400.0 if fault == "none" else 5.0
    shop.mount()
    wait_until(lambda: shop.is_copying, 60.0)
    if fault != "none":
        shop.node.kill9()
        if fault == "power":
            shop.node.engine.kill_all()
        shop.node.start()
        shop.cluster.wait_ready([1, 2, 3])
    shop.settle("running")
    assert shop.read_files() == {"a": b"one"}


@pytest.mark.soak
@pytest.mark.parametrize("meanwhile", ["nothing", "cancel", "reset"])
def test_a_lost_node_copies_the_files_when_it_returns(start, meanwhile):
    shop = start(nodes=3)
    shop.copy_s = 5.0
    shop.mount()
    wait_until(lambda: shop.is_copying, 60.0)
    shop.node.kill9()
    shop.node.engine.kill_all()
    time.sleep(90)
    if meanwhile != "nothing":
        shop.run("stack", "cancel", "shop", "--deploy", "2")
    if meanwhile == "reset":
        shop.run("volume", "reset", "uploads", "-n", "shop", "--yes")
    shop.node.start()
    shop.cluster.wait_ready([1, 2, 3])
    time.sleep(30)
    if meanwhile == "reset":
        kept = (shop.node.engine._find_volume(name) / "a" for name in shop.node.engine.volumes)
        assert [file.read_bytes() for file in kept if file.exists()] == [b"one"]
        return
    if meanwhile == "cancel":
        assert "because volume uploads has data of its own" in shop.mount()[0]
    shop.settle("running")
    assert shop.read_files() == {"a": b"one"}


@pytest.mark.soak
@pytest.mark.parametrize(
    "more",
    [
        {"deploy": {"update_config": {"order": "stop-first"}}},
        {"volumes": ["other:/other"]},
        {"volumes": [PATH]},
        {"deploy": {"resources": {"reservations": {"memory": "10g"}}}},
    ],
    ids=["stop-first", "other-volume", "anonymous", "no-room"],
)
def test_files_are_copied_when_the_new_container_needs_resources_of_the_old_one(start, more):
    shop = start(**more)
    shop.mount()
    shop.settle("running")
    assert shop.read_files() == {"a": b"one"}
    assert ("older data of its anonymous volume" in shop.unmount()[0]) == (more == {"volumes": [PATH]})


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_each_of_several_replicas_leaves_a_retained_copy(start, nodes):
    shop = start(nodes=nodes, deploy={"replicas": 3})
    for name, layer in shop.layers.items():
        layer[name] = b"own"
    written = {name: data for layer in shop.layers.values() for name, data in layer.items()}
    assert "are not copied into volume uploads" in shop.mount()[0]
    wait_until(lambda: len(shop.list_kept()) == 3, 300.0, "three kept copies", poll_s=10.0)
    shop.settle("running", containers=3)
    assert shop.read_volumes() == written


@pytest.mark.soak
def test_a_rollback_that_remounts_a_volume_preserves_the_files_of_the_container(start, tmp_path):
    shop, file = start(), tmp_path / "compose.yaml"
    file.write_text(file.read_text().replace('"command"', f'"volumes": ["other:{PATH}"], "command"'))
    shop.run("stack", "deploy", "-f", str(file))
    assert f"no longer has the files of volume other at {PATH}" in shop.run("rollback", "shop")
    shop.settle("running")
    shop.read_files()["b"] = b"two"
    shop.run("rollback", "shop")
    shop.settle("running")
    assert (shop.read_files(), shop.read_volumes()) == ({}, {"b": b"two"})


@pytest.mark.soak
def test_only_a_deploy_that_replaces_the_container_warns(start, monkeypatch):
    shop, changes = start(), {"/app": False, "/app/notes.sqlite3": True}

    async def list_changes(engine, engine_id):
        return changes

    def preview(**patch):
        body = {"services": {"web": {"patch": patch}}, "dry_run": True}
        return str(shop.ask("PATCH", "/stacks/shop/settings", body)["warnings"])

    monkeypatch.setattr(writable_layer_data, "_is_dockerfile_stack", lambda source: True)
    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    assert "the database /app/notes.sqlite3 outside a volume" in preview(env={"A": "1"})
    assert "outside a volume" not in preview(routes=[{"domain": "shop.test", "port": 3000}])

    # Copying the database that the unchanged app creates again would overwrite the rescued one.
    shop.mount(volumes=[{"name": "db-data", "mount_path": "/app/db-data"}])
    shop.settle("running")
    assert "To keep it, change the app to open" in shop.run("stack", "info", "shop")
