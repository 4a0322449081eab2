"""Tests which unused images are garbage collected, and in which order."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensus.commands import BeginStackDeploy, CreateJob, DeployApp, PushImage, SetSetting
from consensus.model.app_spec import AppSpec
from consensus.model.cluster_image import ImageVersion
from consensus.model.image import ImageFound
from consensus.model.job import JobSpec
from consensus.model.ownership import Person
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeployAuthor, StackDeploy
from runtime.engine.base import ImageLayer, ImageRef, PullPolicy, StoredImage
from runtime.engine.errors import ImageNotFound, ImagePullFailed
from runtime.engine.registry_login import NoLogins, RegistryLogin
from runtime.images.garbage_collector import MIN_AGE_S, RECHECK_S, ImageCleaner, compute_bytes_to_free
from runtime.images.image_pulls import ImagePuller, ImageRequest
from runtime.node.disks import DiskSpace
from runtime.registry.repository_paths import to_engine_name
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import NODE, LocalCluster

WEEK_S = 7 * 86400.0
BASE = ImageLayer("base", 1000)


class Harness:
    """A cleaner with a clock, whose engine has images of one own layer on a common one."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.now_s = 1e9
        self.engine = FakeEngine()
        self.cluster = LocalCluster()
        self.cleaner = self.again()

    def again(self) -> ImageCleaner:
        return ImageCleaner(
            self.engine,
            NoLogins(),
            self.cluster.fsm,
            node_id=NODE,
            folder=self.folder,
            local=False,
            now_s=lambda: self.now_s,
            caught_up=self.cluster.caught_up,
        )

    async def add(self, name: str, *, pulled: bool = True, containers: int = 0) -> None:
        """A new image, a second after the last one."""
        self.now_s += 1
        self.engine.images[name] = StoredImage(
            image_id=name, names=(f"{name}:1",), digests=(), size_bytes=1010, created_at_s=0.0, containers=containers
        )
        self.engine.layers[name] = (BASE, ImageLayer(name, 10))
        ref = ImageRef(image_id=name, digest=None, architecture="amd64", pulled=pulled)
        await self.cleaner.record_pull(ref, "default", f"{name}:1", login=False)

    @property
    def left(self) -> list[str]:
        return list(self.engine.images)


@pytest.fixture
def harness(tmp_path: Path) -> Harness:
    return Harness(tmp_path)


async def test_images_are_removed_after_being_unused_for_long(harness: Harness) -> None:
    await harness.add("used", containers=1)
    await harness.add("built", pulled=False)
    await harness.add("old")
    harness.now_s += WEEK_S / 2
    await harness.add("young")
    await harness.cleaner.collect_garbage()
    assert harness.left == ["used", "built", "old", "young"]
    harness.now_s += WEEK_S / 2
    harness.cleaner = harness.again()  # The records survive a restart.
    await harness.cleaner.collect_garbage()
    assert harness.left == ["used", "built", "young"]
    assert (harness.cleaner.counts.removed, harness.cleaner.counts.freed_bytes) == (1, 10)
    await harness.cluster.do(SetSetting("images.prune_foreign", True))
    await harness.cluster.do(SetSetting("images.max_unused_s", 0))
    await harness.cleaner.collect_garbage()
    assert harness.left == ["used"]


@pytest.mark.parametrize("own_name", ["db:before-upgrade", "my-db:1"])
async def test_a_pulled_image_stays_while_it_has_a_user_tag(harness: Harness, own_name: str) -> None:
    """The user tagged it, or built it here before the same image came from a registry under another name."""
    await harness.add("db")
    pulled = harness.engine.images["db"]
    harness.engine.images["db"] = replace(pulled, names=(*pulled.names, own_name))
    harness.now_s += WEEK_S
    await harness.cleaner.collect_garbage()
    assert harness.left == ["db"]
    harness.engine.images["db"] = pulled
    await harness.cleaner.collect_garbage()
    assert harness.left == []


async def test_old_records_identify_own_tags_by_their_repositories(harness: Harness) -> None:
    for name, names in (("plain", ("plain:1",)), ("tagged", ("tagged:1", "mine:1"))):
        await harness.add(name)
        digests = (f"{name}@sha256:{'a' * 64}",)
        harness.engine.images[name] = replace(harness.engine.images[name], names=names, digests=digests)
    record = {"used_at_s": 0.0, "pulled": True}
    (harness.folder / "images.json").write_text(json.dumps({"plain": record, "tagged": record}))
    await harness.again().collect_garbage()
    assert harness.left == ["tagged"]


async def test_a_full_disk_evicts_the_least_recently_used_first(harness: Harness) -> None:
    for name in ("a", "b", "c", "d"):
        await harness.add(name)
    assert not await harness.cleaner.remove(unused_s=WEEK_S, want_bytes=15, foreign=False, reason="")
    harness.now_s += MIN_AGE_S
    removed = await harness.cleaner.remove(unused_s=WEEK_S, want_bytes=15, foreign=False, reason="", dry_run=True)
    assert [image.id for image in removed] == ["a", "b"]
    assert harness.left == ["a", "b", "c", "d"]
    removed = await harness.cleaner.remove(unused_s=WEEK_S, want_bytes=1e9, foreign=False, reason="")
    assert [image.freed_bytes for image in removed] == [10, 10, 10, 1010]


async def test_the_build_cache_is_pruned_before_any_image(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    await harness.add("old")
    harness.now_s += MIN_AGE_S
    disk = DiskSpace(total=100, free=1)

    async def free_cache(keep_bytes: int) -> None:
        nonlocal disk
        disk = DiskSpace(total=100, free=50)

    monkeypatch.setattr("runtime.images.garbage_collector.measure_disk", lambda path: disk)
    harness.cleaner = ImageCleaner(
        harness.engine,
        NoLogins(),
        harness.cluster.fsm,
        node_id=NODE,
        folder=harness.folder,
        local=True,
        now_s=lambda: harness.now_s,
        caught_up=harness.cluster.caught_up,
        free_cache=free_cache,
    )
    harness.engine.data_root = str(harness.folder)
    await harness.cleaner.collect_garbage()
    assert (disk.free, harness.left) == (50, ["old"])
    disk = DiskSpace(total=100, free=1)
    monkeypatch.setattr(harness.cleaner, "_free_cache", None)
    await harness.cleaner.collect_garbage()
    assert harness.left == []


async def test_the_cache_is_limited_once_after_a_build(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    limits = []

    async def free_cache(keep_bytes: int) -> None:
        limits.append(keep_bytes)

    monkeypatch.setattr("runtime.images.garbage_collector.measure_disk", lambda path: DiskSpace(total=1000, free=900))
    monkeypatch.setattr(harness.cleaner, "_free_cache", free_cache)
    monkeypatch.setattr(harness.cleaner, "_local", True)
    harness.engine.data_root = str(harness.folder)
    await harness.cluster.do(SetSetting("images.max_build_cache", 0.25))
    await harness.cleaner.collect_garbage()
    harness.cleaner.on_build_finished()
    for _ in range(2):
        await harness.cleaner.collect_garbage()
    assert limits == [250]


async def test_needed_images_stay(harness: Harness) -> None:
    """Those of tasks and jobs always, those of apps unless the registry has them."""
    for name in ("task", "job", "gone", "there"):
        await harness.add(name)
    await harness.cluster.add_node()
    await harness.cluster.deploy(AppSpec(name="a", image="task:1"))
    await harness.cluster.do(CreateJob(JobSpec(name="b", image="docker.io/library/job:1", schedule="@daily")))
    for name in ("gone", "there"):
        await harness.cluster.do(DeployApp(AppSpec(name=name, image=f"{name}:1")))
    harness.engine.registry["there:1"] = ImageFound("sha256:0", [])
    await harness.cleaner.remove(unused_s=0, want_bytes=0, foreign=True, reason="")
    assert harness.left == ["task", "job", "gone"]
    await harness.cleaner.remove(unused_s=0, want_bytes=0, foreign=True, reason="")
    assert harness.engine.count("in_registry") == 2, "the registry is asked again only after a while"
    harness.engine.registry["gone:1"] = ImageFound("sha256:0", [])
    harness.now_s += RECHECK_S - 1
    await harness.cleaner.remove(unused_s=0, want_bytes=0, foreign=True, reason="")
    assert harness.left == ["task", "job", "gone"]
    await harness.cleaner.remove(unused_s=0, want_bytes=0, foreign=True, reason="", recheck=True, dry_run=True)
    assert harness.engine.count("in_registry") == 3, "a user gets a new answer"
    harness.now_s += 1
    await harness.cleaner.remove(unused_s=0, want_bytes=0, foreign=True, reason="")
    assert harness.left == ["task", "job"]


async def test_the_images_of_retained_deploys_stay_until_the_disk_is_full(harness: Harness) -> None:
    for name in ("there", "gone"):
        await harness.add(name)
    harness.engine.registry["there:1"] = ImageFound("sha256:0", [])
    author = DeployAuthor(person=Person(user_id="ann"), username="ann", rights="nodes")
    apps = {name: AppSpec(name=name, namespace="shop", image=f"{name}:1") for name in harness.left}
    row = StackDeploy(stack="shop", number=1, author=author)
    await harness.cluster.do(BeginStackDeploy(row=row, pending=ReplacedObjects(apps=apps)))
    harness.now_s += WEEK_S
    await harness.cleaner.remove(unused_s=0, want_bytes=0, foreign=True, reason="")
    assert harness.left == ["there", "gone"]
    await harness.cleaner.remove(unused_s=WEEK_S, want_bytes=1e9, foreign=True, reason="")
    assert harness.left == ["gone"]


async def test_cluster_images_are_collected_under_their_engine_side_tag(harness: Harness) -> None:
    """Those of jobs stay. Those of apps' revisions go, because the cluster gives them again."""
    for number, name in enumerate(("pinned", "plain", "revision", "old")):
        digest = f"sha256:{number:064}"
        await harness.add(name)
        stored = to_engine_name("127.0.0.1:4484", "default", f"{name}:1")
        pulled = replace(
            harness.engine.images[name], names=(stored,), digests=(f"{stored.removesuffix(':1')}@{digest}",)
        )
        harness.engine.images[name] = pulled
        built = ImageRef(image_id=name, digest=None, architecture="amd64", pulled=True)
        await harness.cleaner.record_pull(built, "default", stored, login=False)
        version = ImageVersion(digest=digest, size_bytes=1, blobs=[digest], holders=[])
        await harness.cluster.do(PushImage(namespace="default", image=f"{name}:1", version=version))
    pinned = JobSpec(name="a", image="pinned:1", image_digest=f"sha256:{0:064}", schedule="@daily")
    await harness.cluster.do(CreateJob(pinned))
    await harness.cluster.do(CreateJob(JobSpec(name="b", image="plain:1", schedule="@daily")))
    await harness.cluster.do(DeployApp(AppSpec(name="c", image="revision:1", image_digest=f"sha256:{2:064}")))
    await harness.cleaner.remove(unused_s=0, want_bytes=0, foreign=False, reason="")
    assert harness.left == ["pinned", "plain"]


async def test_a_pull_onto_a_full_disk_frees_space(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    await harness.add("old")
    harness.now_s += MIN_AGE_S
    harness.engine.pull_error = ImagePullFailed("cannot pull web:1: write /var/lib/x: no space left on device")
    pulls = ImagePuller(harness.engine, None, harness.cleaner, parallel_pulls=1)
    remove = harness.engine.remove_image

    async def remove_and_mend(image: StoredImage) -> None:
        await remove(image)
        harness.engine.pull_error = None

    monkeypatch.setattr(harness.engine, "remove_image", remove_and_mend)
    assert (await pulls.ensure(ImageRequest("web:1", "default"), lambda _: None)).image_id == "sha256:web:1"
    assert not harness.left
    harness.engine.pull_error = ImagePullFailed("no space left on device")
    with pytest.raises(ImagePullFailed):
        await pulls.ensure(ImageRequest("web:2", "default"), lambda _: None)


class Login:
    """All namespaces have the same one."""

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        return RegistryLogin(place="ghcr.io", username="ann", password="x", source=namespace)


async def test_a_cached_image_does_not_grant_access_to_other_namespaces(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where one namespace pulled an image with its login, the registry is asked before another one uses it."""
    asked: list[str] = []

    async def ensure(image: str, *, policy: PullPolicy = "missing", **_: object) -> ImageRef:
        asked.append(policy)
        return ImageRef(image_id="web", digest=None, architecture="amd64", pulled=len(asked) == 1)

    monkeypatch.setattr(harness.engine, "ensure_image", ensure)
    pulls = ImagePuller(harness.engine, Login(), harness.cleaner, parallel_pulls=1)

    async def use(namespace: str, policy: PullPolicy = "missing", name: str = "ghcr.io/web:1") -> list[str]:
        asked[1:] = []
        await pulls.ensure(ImageRequest(name, namespace, policy), lambda _: None)
        return asked[1:]

    assert await use("shop") == []
    assert await use("shop") == ["missing"]
    with pytest.raises(ImageNotFound, match="other namespaces pulled it with their credentials"):
        await use("blog", "never")
    for name in (f"sha256:{'a' * 64}", "a" * 12, f"web@sha256:{'a' * 64}", "ghcr.io/web:2"):
        with pytest.raises(ImageNotFound, match="other namespaces pulled it with their credentials"):
            await use("blog", "never", name)
    assert await use("blog", "never", "web:local") == ["never"], "also loaded on the node, under its own name"
    assert await use("blog") == ["missing", "always"]
    assert await use("blog") == ["missing"]
    assert await use("blog", "never") == ["never"]


@pytest.mark.parametrize(("free", "missing"), [(100, 0), (15, 0), (14, 6), (0, 20)])
def test_the_bytes_to_free_are_computed(free: int, missing: float) -> None:
    assert compute_bytes_to_free(DiskSpace(100, free), 0.15) == pytest.approx(missing)
