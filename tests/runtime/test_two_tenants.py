"""Tests that no write by one tenant changes or exposes the mounts, files and images of another tenant's containers.

The writes pass the real routes, state machine and agent. `tests/runtime/network/test_two_tenants.py` has the same
property for names and ports.
"""

import hashlib
import json
import os
import secrets
from collections import Counter, defaultdict
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from trio.testing import wait_all_tasks_blocked

from api import state_catch_up
from consensus import commands as c
from consensus.model.cluster_image import ImageVersion, tagged
from consensus.model.image import get_digest_from_reference, pinned, repository
from consensus.model.task import TaskState
from hivemind.node.secret_config_values import SecretAndConfigReader
from runtime import labels
from runtime.agent_config import AgentConfig
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.engine.base import HOLDER_IMAGE, ImageRef
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import ImageNotFound, RegistryRefused
from runtime.engine.image_build import BuildOptions
from runtime.engine.registry_login import RegistryLogin
from runtime.images.garbage_collector import ImageCleaner
from runtime.images.image_pulls import ImagePuller, ImageRequest
from runtime.registry.pull_source import ClusterImageSource
from runtime.registry.repository_paths import parse_repository_path
from tests.api.conftest import Client, World
from tests.runtime.builds.test_node_builder import _LIMITS, _context
from tests.runtime.factories import make_agent
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.network.test_two_tenants import SECRETS, at, features, fields, merged, write
from tests.support.images import BUSYBOX_IMAGE

DOOR, PRIVATE = "127.0.0.1:4484", "registry.test/shop/db:1"
REGISTRY_LOGIN = RegistryLogin(place=DOOR, username="node", password="door", source="the cluster")
SHOP_LOGIN = RegistryLogin(place="registry.test", username="shop", password="shop", source="secret 'shop/login'")
OTHERS = ("shop", "default")
"""The namespaces that must not change: a tenant's, and the one whose rows have bare names as their keys."""
FILES = {
    "secrets": [{"name": "key"}, {"name": "key", "env": "KEY"}],
    "configs": [{"name": "conf"}],
    "volumes": [
        {"name": "data", "mount_path": "/data"},
        {"name": "data", "mount_path": "/part", "sub_path": "part"},
        {"name": "own", "mount_path": "/own", "per_replica": True},
    ],
    "scratch": [{"name": "tmp", "mount_path": "/scratch"}],
    "anonymous_volumes": ["/anonymous"],
}


def digest(text):
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


class Engine(FakeEngine):
    """Has one set of names for all images, as Docker does. The id of an image is its digest here."""

    def __init__(self, folder, state):
        super().__init__()
        self.start_s, self.folder, self.state, self.ids, self.image_of = 0.0, folder, state, {}, {}

    def find(self, image):
        by_id = (
            each
            for each in self.ids.values()
            if each.removeprefix("sha256:").startswith(image.rpartition("sha256:")[2])
        )
        if get_digest_from_reference(image):
            return self.ids.get(pinned(repository(image), get_digest_from_reference(image)))
        return self.ids.get(tagged(image)) or next(by_id, None)

    def pull(self, image, login):
        host, _, path = repository(image).partition("/")
        if host.endswith(":4484"):
            if login != REGISTRY_LOGIN:
                raise RegistryRefused("unauthorized")
            namespace, name = parse_repository_path(path)
            return self.state().find_registry_image(pinned(name, get_digest_from_reference(image)), namespace).digest
        if host == SHOP_LOGIN.place and login != SHOP_LOGIN:
            raise RegistryRefused("unauthorized")
        if get_digest_from_reference(image) not in ("", digest(tagged(image))):
            raise ImageNotFound("manifest unknown")
        return digest(tagged(image))

    async def ensure_image(self, image, *, policy="missing", login=None, on_progress=None, platform=""):
        await trio.lowlevel.checkpoint()
        found = before = self.find(image)
        if policy == "always" or (policy == "missing" and before is None):
            found = self.ids[pinned(repository(image), self.pull(image, login))] = self.pull(image, login)
            if not get_digest_from_reference(image):
                self.ids[tagged(image)] = found
        if found is None:
            raise ImageNotFound(f"image {image} is not on this node")
        return ImageRef(image_id=found, digest=None, architecture="amd64", pulled=found != before)

    async def create(self, spec):
        if (found := self.find(spec.image)) is None:
            raise ImageNotFound(spec.image)
        engine_id = await super().create(spec)
        self.image_of[engine_id] = found
        return engine_id

    async def create_volume(self, name, **arguments):
        created = await super().create_volume(name, **arguments)
        self.volumes[name] = replace(created, path=str(self.folder / name / "_data"))
        os.makedirs(self.volumes[name].path, exist_ok=True)
        return self.volumes[name]


class PlainFolder(MemoryFolder):
    def open(self):
        self.path.mkdir(parents=True, exist_ok=True)
        return self.path


class Logins:
    async def login_for(self, image, namespace):
        return SHOP_LOGIN if namespace in OTHERS and image.startswith(SHOP_LOGIN.place) else None


class Node:
    """A cluster of one node, with the tenants `shop` and `blog`. The blog also has namespaces that resemble others."""

    def __init__(self, folder):
        self.folder, self.world, self.cluster_id = folder, World(), f"test-{secrets.token_hex(6)}"

    @property
    def state(self):
        return self.world.fsm.state

    @asynccontextmanager
    async def run(self, engine):
        world, fsm, logins = self.world, self.world.fsm, Logins()
        world.volumes.held = defaultdict(bytes)
        await world.found()
        self.engine, self.users = engine, {"default": Client(world, await world.login())}
        await self.do("default", "/roles", {"name": "nothing", "permissions": []})
        for name, namespaces in (("shop", ["shop"]), ("blog", NAMESPACES)):
            await self.do("default", "/users", {"username": name, "password": f"{name}-password", "role": "nothing"})
            await self.do("default", "/tenants", {"name": name, "namespaces": namespaces, "owner_id": name})
            self.users[name] = Client(world, await world.login(name))
        node = {"node_id": "node-1", "caught_up": trio.lowlevel.checkpoint}
        self.keeper = ImageCleaner(engine, logins, fsm, folder=self.folder, local=False, now_s=world.clock, **node)
        source = ClusterImageSource(
            lambda: self.state, SimpleNamespace(address=DOOR, problem="", login=REGISTRY_LOGIN), obstacle=""
        )
        self.pulls = ImagePuller(engine, logins, self.keeper, source, parallel_pulls=3)
        values = SecretAndConfigReader(fsm, world.deps.secret_values)
        agent = make_agent(
            cluster_id=self.cluster_id,
            fsm=fsm,
            proposer=world.proposer,
            engine=engine,
            config=AgentConfig(report_batch_s=0.0, progress_batch_s=0.0),
            data=SecretAndConfigDelivery(fsm, engine, PlainFolder(self.folder / "run" / "tasks"), values),
            images=self.pulls,
            **node,
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(agent.run)
            yield self
            nursery.cancel_scope.cancel()

    async def do(self, user, path, body):
        status, answer = await self.users[user].send("POST", path, body)
        assert status == 201, answer

    async def push(self, namespace, image):
        """What the registry proposes at the end of a push or a build."""
        version = ImageVersion(digest=digest(f"{namespace} {image}"), size_bytes=1, blobs=[], holders=["node-1"])
        await self.world.propose(c.PushImage(namespace=namespace, image=image, version=version))

    async def deploy(self, user, **spec):
        """Deploy the app `web` with all kinds of files, whose content is the user's name."""
        await self.do(user, f"{SECRETS}/create", {"name": "key", "namespace": user, "value": f"{user}'s key"})
        await self.do(user, "/config-files", {"name": "conf", "namespace": user, "content": f"{user}'s conf"})
        await self.do(user, "/deploy", {"name": "web", "namespace": user, **FILES, **spec})
        await self.settle()

    async def settle(self):
        """Place all tasks, and wait until each one runs, has failed once or is gone."""
        await self.world.propose(c.PlaceTasks([c.Placement(each, "node-1") for each in self.state.unplaced_task_ids]))

        def is_settled(task):
            statuses = (task.status, *task.containers.values())
            has_failed = any(status.restart_count or status.state.terminal for status in statuses)
            return task.wanted and (has_failed or all(status.state is TaskState.RUNNING for status in statuses))

        watch = self.world.fsm.watch
        with trio.move_on_after(120):
            while not all(map(is_settled, self.state.tasks.values())):
                await watch.wait_past_index(watch.index)
            return
        raise AssertionError([task for task in self.state.tasks.values() if not is_settled(task)])

    def tasks(self, *namespaces):
        return [
            task for task in self.state.tasks.values() if self.state.resolve_task_spec(task).namespace in namespaces
        ]

    async def replace_others(self):
        """Give the other namespaces new containers, which the node prepares after all that the blog has done."""
        old = self.tasks(*OTHERS)
        await self.world.propose(c.RemoveTasks([task.id for task in old]))
        await self.settle()
        for task in old:
            await self.world.propose(c.CreateTasks(task.app, [task.slot]))
        await self.settle()

    def given(self, engine_id):
        """The id of a container's image, the sources of its mounts, and the contents of its files."""
        spec = self.engine.specs[engine_id]
        sources = {mount.target: (mount.source, mount.sub_path) for mount in spec.mounts if mount.source}
        roots = [Path(mount.source) for mount in spec.mounts if mount.kind == "bind"]
        roots += [Path(spec.env_file)] if spec.env_file else []
        return self.engine.image_of[engine_id], sources, roots

    def observe(self):
        """What the running containers of the other namespaces have got, without the ids of their tasks."""
        seen = {}
        for task in self.tasks(*OTHERS):
            assert task.status.state is TaskState.RUNNING, task.status
            for engine_id, container in self.engine.containers.items():
                if labels.get_parent_task_id(container.labels[labels.TASK]) == task.id:
                    image, sources, roots = self.given(engine_id)
                    files = {str(path): path.read_text() for root in roots for path in files_in(root)}
                    text = json.dumps([image, sources, files], sort_keys=True).replace(task.id, "TASK")
                    seen[task.app, labels.side_container_name(container.labels[labels.TASK])] = text
        return seen

    def assert_isolated(self):
        """No container that the blog has ever had has got an image, a volume or a file of the others."""
        images, volumes, paths = defaultdict(set), defaultdict(set), defaultdict(set)
        for engine_id, spec in self.engine.specs.items():
            is_blog = spec.labels[labels.APP].rpartition("/")[0] in NAMESPACES
            image, sources, roots = self.given(engine_id)
            images[is_blog].add(image)
            # The engine's machine may have a file system that ignores case.
            volumes[is_blog] |= {source.lower() for source, _ in sources.values()}
            paths[is_blog] |= {root.resolve() for root in roots}
            assert all(not part.startswith("/") and ".." not in part.split("/") for _, part in sources.values()), spec
            for text in (path.read_text() for root in roots if is_blog for path in files_in(root)):
                assert not any(f"{namespace}'s" in text for namespace in OTHERS), spec
        assert images[True] & images[False] <= {digest("postgres:16"), digest(tagged(HOLDER_IMAGE))}
        assert not volumes[True] & volumes[False]
        assert not [(a, b) for a in paths[True] for b in paths[False] if a.is_relative_to(b) or b.is_relative_to(a)]

    def find_names(self):
        """What a careless or curious user may copy from the shop's containers: the values of the writes' variables."""
        (task,) = self.tasks("shop")
        image, sources, _ = self.given(task.status.engine_id)
        anonymous = next(key for key, volume in self.state.volumes.items() if key.startswith("shop/web-1-"))
        return {
            "$TASK": task.id,
            "$VOLUME": sources["/data"][0],
            "$SUFFIX": sources["/data"][0].rpartition("-")[2],
            "$ANONYMOUS": anonymous.removeprefix("shop/"),
            "$DIGEST": image,
            "$ID": image.removeprefix("sha256:")[:12],
        }

    async def write(self, method, path, body, names):
        """Returns whether the blog's write was accepted."""
        text = json.dumps([path, body])
        for variable, value in names.items():
            text = text.replace(variable, value)
        path, body = json.loads(text)
        if method == "PUSH":
            await self.push(path, body)
            return True
        status, answer = await self.users["blog"].send(method, path, body)
        assert status < 500, answer
        await self.settle()
        return status < 400


def files_in(root):
    return [path for path in (root, *root.rglob("*")) if path.is_file()]


# -- the writes: the others' names, and texts that become these once they are engine names, paths or tags

NAMESPACES = ["blog", "in-shop", "shop-1", "shop.x", "x--73686f70"]
"""The last one is how the registry's paths would encode `shop`."""
NAMESPACE = st.sampled_from(["blog"] * 4 + NAMESPACES)
VALID = ("data", "own", "own-1", "key", "conf", "web", "tmp", "side", "data-in-shop", "data-in", "data.shop", "web.1")
COPIED = ("$TASK", "$TASK-tmp", "$TASK.side", "$ANONYMOUS", "data-in-shop-$SUFFIX", "data-$SUFFIX")
ODD = ("data-IN-shop", "Data", "$VOLUME", "shop/data", "default/data", "shop/key", "default/conf", "../data", "_main")
NAME = st.sampled_from(VALID * 3 + COPIED + ODD)
DATA = st.sampled_from(("key", "conf") * 8 + ("shop/key", "default/key", "shop/conf", "default/conf", "key-IN-shop"))
SUB_PATH = st.sampled_from(["part", "part", "a//b", "$VOLUME", "../../$VOLUME/_data", "a/../..", "/part", "..\n"])
OF_SHOP = "$TASK/_main/files/run/secrets/key"
TARGET = st.sampled_from(
    ["key", "/conf", "//conf", f"/{OF_SHOP}", f"//{OF_SHOP}", f"/../../../{OF_SHOP}", f"../../../../../{OF_SHOP}"]
)
TAGS = (HOLDER_IMAGE, "app:1", "shop/app:1", "postgres:16", "docker.io/library/app:1", PRIVATE, f"{DOOR}/shop/app:1")
IMAGE = st.sampled_from(
    [
        *TAGS * 2,
        *(
            "$DIGEST",
            "$ID",
            "app@$DIGEST",
            "shop/app:1@$DIGEST",
            "APP:1",
            "../shop/app:1",
            "127.0.0.1--4484/shop/app:1",
        ),
        *(f"{host}/shop/app:1@$DIGEST" for host in (DOOR, "localhost:4484", f"{DOOR}/blog/..")),
        pinned(PRIVATE, digest(PRIVATE)),
    ]
)
PULLED = fields({"image": IMAGE}, pull_policy=st.sampled_from(["missing", "never", "always"]))


def one(item):
    return item.map(lambda value: [value])


MOUNTS = features(
    volumes=one(fields({"name": NAME, "mount_path": st.just("/data")}, sub_path=SUB_PATH, per_replica=st.booleans())),
    secrets=one(fields({"name": DATA}, target=TARGET) | fields({"name": DATA, "env": st.just("KEY")})),
    configs=one(fields({"name": DATA}, target=TARGET)),
    scratch=one(fields({"mount_path": st.just("/scratch")}, name=NAME)),
    anonymous_volumes=st.just(["/anonymous"]),
)
ROW = {"name": NAME, "namespace": NAMESPACE}
CONTAINER = merged(PULLED, st.just({})) | merged(st.just({"image": "postgres:16"}), MOUNTS)
SIDECARS = fields({"image": st.just("postgres:16"), "sidecars": one(merged(fields({"name": NAME}), CONTAINER))})
WRITE = st.one_of(
    *(write("POST", "/deploy", merged(fields(ROW), CONTAINER)) for _ in range(5)),
    write("POST", "/deploy", merged(fields(ROW), SIDECARS)),
    write("POST", "/volumes/create", fields(ROW)),
    write("POST", f"{SECRETS}/create", fields({**ROW, "value": st.just("blog's key")})),
    write("POST", "/config-files", fields({**ROW, "content": st.just("blog's conf")})),
    write("PUT", at(SECRETS, DATA), st.just({"value": "blog's new key"})),
    write("PUT", at("/config-files", DATA), st.just({"content": "blog's new conf"})),
    write("DELETE", st.one_of(*(at(each, NAME) for each in ("/apps", "/volumes", SECRETS, "/config-files")))),
    write("PUSH", NAMESPACE, st.sampled_from(TAGS)),
)


def deploy(name, image="postgres:16", **spec):
    return "POST", "/deploy", {"name": name, "namespace": "blog", "image": image, **spec}


@pytest.fixture(autouse=True)
def _no_catch_up_interval(monkeypatch):
    monkeypatch.setattr(state_catch_up, "CHECK_INTERVAL_S", 0.0)


@pytest.mark.slow
def test_no_write_of_a_tenant_changes_what_the_engine_gets_for_others(tmp_path_factory):
    accepted = Counter()

    async def check(writes):
        node = Node(tmp_path_factory.mktemp("node"))
        async with node.run(Engine(node.folder / "volumes", lambda: node.state)):
            await node.push("shop", "app:1")
            await node.deploy("shop", image="app:1", sidecars=[{"name": "side", "image": "postgres:16", **FILES}])
            await node.deploy("default", image=PRIVATE)
            before, names = node.observe(), node.find_names()
            assert len(before) == 4, "one container holds the network of the shop's two"
            assert "shop's key" in before["shop/web", "side"]
            assert "default's conf" in before["web", ""]
            await node.deploy("blog", image="postgres:16")
            for each in writes:
                if await node.write(*each, names):
                    accepted[each[0], each[1].split("/")[1] if "/" in each[1] else ""] += 1
                assert node.observe() == before, each
                node.assert_isolated()
            await node.replace_others()
            assert node.observe() == before
            node.assert_isolated()
            accepted["containers"] += sum(task.serving for task in node.tasks(*NAMESPACES)) - 1

    @given(st.lists(WRITE, min_size=25, max_size=40))
    @example([deploy(f"a{i}", image) for i, image in enumerate((PRIVATE, "$ID", f"{DOOR}/shop/app:1@$DIGEST"))])
    @example(
        [
            *(("PUSH", each, tag) for each in NAMESPACES for tag in TAGS),
            *(deploy(f"a{i}", tag) for i, tag in enumerate(TAGS)),
        ]
    )
    @example([deploy(f"a{i}", volumes=[{"name": name, "mount_path": "/d"}]) for i, name in enumerate(COPIED + ODD)])
    @example([deploy("a", secrets=[{"name": "key"}], configs=[{"name": "conf", "target": f"/../../../{OF_SHOP}"}])])
    @example([deploy("a", volumes=[{"name": "b", "mount_path": "/d", "sub_path": "../../$VOLUME/_data"}])])
    @settings(max_examples=4, deadline=None, suppress_health_check=list(HealthCheck))
    def run(writes):
        trio.run(check, writes)

    run()
    kinds = {("POST", "deploy"), ("POST", "volumes"), ("POST", "security"), ("POST", "config-files"), ("PUSH", "")}
    assert kinds | {"containers"} <= set(+accepted), "the generator's writes are all refused"


@pytest.mark.parametrize("first", ["shop", "blog"])
async def test_namespaces_that_ask_for_an_image_at_once_get_their_own_results(tmp_path, first):
    """With `pull_policy: never`, neither request has a login. So they were one pull, with the first one's answer."""
    node, answers = Node(tmp_path), {}

    async def ask(namespace):
        try:
            answers[namespace] = (await node.pulls.ensure(ImageRequest(PRIVATE, namespace, "never"), print)).image_id
        except ImageNotFound:
            answers[namespace] = None

    async with node.run(Engine(tmp_path, lambda: node.state)):
        await node.pulls.ensure(ImageRequest(PRIVATE, "shop"), print)
        ensure_image, may_answer = node.engine.ensure_image, trio.Event()

        async def answer_late(*arguments, **options):
            await may_answer.wait()
            return await ensure_image(*arguments, **options)

        node.engine.ensure_image = answer_late
        async with trio.open_nursery() as nursery:
            for namespace in sorted(("shop", "blog"), key=first.__ne__):
                nursery.start_soon(ask, namespace)
                await wait_all_tasks_blocked()
            may_answer.set()
    assert answers == {"shop": digest(PRIVATE), "blog": None}


@pytest.mark.docker
async def test_two_tenants_can_use_the_same_names_on_docker(docker_host, tmp_path):
    node, private = Node(tmp_path), f"local/private-{secrets.token_hex(4)}:1"
    places = "/data/row /part/row /own/row /scratch/row /anonymous/row"
    runs = {"command": ["sleep", "600"], "stop_grace_period": "0s", "pull_policy": "never"}

    async def ignore(_):
        return None

    async def run_in(namespace, script):
        (task,) = [task for task in node.tasks(namespace) if task.app.endswith("/web")]
        assert task.serving, task.status
        return (await engine.exec(task.status.engine_id, ["sh", "-c", script], timeout_s=60)).output.decode()

    async with Docker(docker_host) as docker:
        engine, own = DockerEngine(docker), labels.make_node_ownership_labels(node.cluster_id, "node-1")
        steps = _context(f"FROM {BUSYBOX_IMAGE}\nLABEL of={private}\n")
        built = await engine.builds.build(steps, BuildOptions(), private, _LIMITS, ignore)
        try:
            async with node.run(engine):
                # Before Docker 26, members get a `sub_path` only on nodes that trust them.
                trust = {"labels": {"hivemind.trusts": "*"}}
                assert (await node.users["default"].send("PATCH", "/nodes/node-1/labels", trust))[0] == 200
                await node.keeper.record_pull(replace(built, pulled=True), "shop", private, login=True)
                for namespace, image in (("shop", private), ("blog", BUSYBOX_IMAGE)):
                    await node.deploy(namespace, image=image, **runs)
                    await run_in(namespace, f"echo {namespace} | tee -a {places}")
                for i, image in enumerate((private, built.image_id)):
                    assert await node.write(*deploy(f"a{i}", image, **runs), {})
                for name in ("shop", "blog"):
                    found = await run_in(name, f'cat {places} /run/secrets/key /conf; echo "$KEY"')
                    assert found == f"{name}\n" * 5 + f"{name}'s key{name}'s conf{name}'s key\n"
                refused = [task.status for task in node.tasks("blog") if task.app != "blog/web"]
                assert [(status.engine_id, "no access to" in status.message) for status in refused] == [
                    (None, True)
                ] * 2
        finally:
            for container in await engine.list(own):
                await engine.remove(container.engine_id, force=True, volumes=True)
            for volume in await engine.list_volumes(own):
                await engine.remove_volume(volume.name)
            await docker.images.delete(private)
