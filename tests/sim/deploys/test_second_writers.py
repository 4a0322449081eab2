"""Tests that no rename, volume edit or rollback leaves two writers on a volume, in any file format.

The check runs at each start of a container. The site and its worker share `uploads`, as their files declare.
"""

import itertools
import random

import pytest
import trio

from consensus.model.namespace import strip_namespace
from tests.api.test_routes_helm import REPOSITORY
from tests.sim.deploys.test_restore_steps import Restores
from tests.sim.deploys.world import STACK

pytestmark = pytest.mark.slow

BEFORE = {"db": "data", "cache": "keys", "web": "", "worker": ""}
EDITS = {
    "rename": {"postgres": "data", "cache": "keys", "web": "", "worker": ""},
    "rename-all": {"postgres": "data", "redis": "keys", "site": "", "jobs": ""},
    "move": {"db": "", "cache": "keys", "web": "data", "worker": ""},
    "move-to-new": {"db": "", "postgres": "data", "cache": "keys", "web": "", "worker": ""},
    "move-from-removed": {"cache": "keys", "web": "data", "worker": ""},
    "swap": {"db": "keys", "cache": "data", "web": "", "worker": ""},
}
"""The services of the second version, each with the volume that only it writes to."""
SHARING = ("web", "worker", "site", "jobs")
"""Not the databases: with a volume that they keep, they would stop first in any case."""
FORMATS = {
    "atomic": {"atomic": True},
    "atomic-prune": {"atomic": True, "prune": True},
    "atomic-keep": {"atomic": True, "prune": False},
    "immediate": {},
    "immediate-keep": {"prune": False},
    "manifests": None,
    "chart": None,
}
ENDINGS = ("none", "fails", "former-fails", "cancel", "rollback", "redeploy", "restore")


class Project:
    """Deploys in one format, and notes each container that starts beside another writer of its own volume."""

    def __init__(self, world, form):
        self.world, self.form, self.overlaps, self.versions = world, form, [], itertools.count(1)
        first_status = world.first_status

        def start(task):
            own = world.fsm.state.resolve_task_spec(task).sharing_by_writable_volume.keys() - {f"{STACK}/uploads"}
            for node in world.nodes.values():
                alive = (key for key, status in node.containers.items() if not status.state.terminal)
                self.overlaps += [(task.id, key) for key in alive if own & node.writes[key]]
            return first_status(task)

        world.first_status = start

    async def send(self, method, path, body=None):
        return await self.world.admin.send(method, path, body)

    async def submit(self, services, *, broken=(), slow=()):
        """Return the status and the response. Services that are `broken` or `slow` get such an image."""
        version = next(self.versions)
        mounts = {name: [own] * bool(own) + ["uploads"] * (name in SHARING) for name, own in services.items()}
        images = {name: "unhealthy" if name in broken else "slow-20" if name in slow else "good" for name in services}
        if FORMATS[self.form] is not None:
            compose = {name: describe_service(images[name], version, mounts[name]) for name in services}
            volumes = {name: {} for names in mounts.values() for name in names}
            body = {"compose": {"services": compose, "volumes": volumes}, **FORMATS[self.form]}
            return await self.send("PUT", f"/stacks/{STACK}", body)
        objects = [describe_deployment(name, images[name], version, mounts[name]) for name in services]
        if self.form == "manifests":
            return await self.send("POST", "/manifests", {"namespace": STACK, "objects": objects})
        chart = {"chart": "bitnami/nginx", "values": {"objects": objects}}
        if version > 1:
            return await self.send("PUT", f"/helm/releases/release?namespace={STACK}", chart)
        await self.send("POST", "/helm/repositories", REPOSITORY)
        return await self.send("POST", "/helm/releases", {**chart, "name": "release", "namespace": STACK})

    async def deploy(self, services, **options):
        status, response = await self.submit(services, **options)
        assert status < 300, response
        await self.settle()
        return response

    async def settle(self):
        await self.world.wait_idle()
        await trio.sleep(30)

    def map_serving(self):
        """Return the services that serve, each with its own volume."""
        state = self.world.fsm.state
        specs = (state.resolve_task_spec(task) for task in state.tasks.values() if state.serves(task))
        return {
            strip_namespace(spec.name): "".join(
                {strip_namespace(name) for name in spec.sharing_by_writable_volume} - {"uploads"}
            )
            for spec in specs
            if strip_namespace(spec.name) != "release"
        }


def describe_service(image, version, volumes):
    mounts = [{"type": "volume", "source": name, "target": f"/{name}"} for name in volumes]
    return {"image": image, "restart": "always", "environment": {"VERSION": str(version)}, "volumes": mounts}


def describe_deployment(name, image, version, volumes):
    container = {
        "name": name,
        "image": image,
        "env": [{"name": "VERSION", "value": str(version)}],
        "ports": [{"containerPort": 5432}],
        "volumeMounts": [{"name": each, "mountPath": f"/{each}"} for each in volumes],
    }
    claims = [{"name": each, "persistentVolumeClaim": {"claimName": each}} for each in volumes]
    pod = {"containers": [container], "volumes": claims}
    return {"kind": "Deployment", "metadata": {"name": name}, "spec": {"template": {"spec": pod}}}


def is_refused(form, edit):
    """Return whether a former writer would stay, because the format does not delete it."""
    is_removed = BEFORE.keys() - EDITS[edit].keys()
    spares = form in ("atomic-keep", "immediate-keep", "manifests") or (edit == "rename-all" and "-" not in form)
    return bool(is_removed) and spares and form != "chart"


def list_cases():
    """Yield all combinations. Outside of `soak`, each format meets each edit and each ending once."""
    cases, covered = list(itertools.product(FORMATS, EDITS, ENDINGS)), set()
    for case in random.Random(0).sample(cases, len(cases)):
        form, edit, ending = case
        has_ending = {
            "cancel": form.startswith("atomic"),
            "rollback": form != "manifests",
            "redeploy": FORMATS[form] is not None,
        }
        if has_ending.get(ending, True) and (ending == "none" or not is_refused(form, edit)):
            pairs = {form, *((form.partition("-")[0], each) for each in (edit, ending))}
            yield pytest.param(*case, marks=[pytest.mark.soak] * (pairs <= covered))
            covered |= pairs


@pytest.mark.parametrize(("form", "edit", "ending"), list(list_cases()))
async def test_a_volume_never_has_two_writers(clock, world, form, edit, ending):
    project, restores, after = Project(world, form), Restores(world), EDITS[edit]
    await project.deploy(BEFORE)
    saved = restores.save()
    writer = next(name for name, volume in after.items() if volume == "data")
    broken = {"fails": [writer], "former-fails": ["db" if "db" in after else "site" if "site" in after else "cache"]}
    status, response = await project.submit(after, broken=broken.get(ending, ()), slow=after)
    if is_refused(form, edit):
        advice = "hivemind rm" if form == "manifests" else "--prune"
        assert (status, "would both write to" in response["message"], advice in response["message"]) == (
            409,
            True,
            True,
        )
    else:
        assert status < 300, response
    if ending == "cancel":
        await trio.sleep(10)
        assert (await project.send("POST", f"/stacks/{STACK}/deploys/2/cancel"))[0] < 300
    await project.settle()
    if ending in ("rollback", "redeploy", "restore"):
        assert project.map_serving() == after
        await roll_back_or_restore(project, restores, ending, saved)
    assert project.overlaps == []
    if ending == "none":
        assert project.map_serving() == (BEFORE if is_refused(form, edit) else after)
    elif form.startswith("atomic") or ending in ("rollback", "redeploy"):
        assert project.map_serving().items() >= BEFORE.items()


async def roll_back_or_restore(project, restores, ending, saved):
    if ending == "restore":
        if (error := await restores.begin(saved)) is not None:
            # No label says that an app of manifests was added since the backup.
            assert (project.form, "would both write to" in error.message) == ("manifests", True)
            return
        await restores.reach("succeeded")
        assert project.map_serving() == BEFORE
        return
    path = f"/stacks/{STACK}/deploys/1/redeploy" if ending == "redeploy" else f"/stacks/{STACK}/revert"
    if project.form == "chart":
        path = f"/helm/releases/release/rollback?namespace={STACK}"
    status, response = await project.send("POST", path, {})
    assert status < 300, response
    await project.settle()


async def test_a_later_declaration_lets_a_former_writer_share_the_volume(clock, world):
    project = Project(world, "immediate")
    await project.deploy(BEFORE)
    await project.deploy(EDITS["move"])
    await project.deploy({**BEFORE, "web": "data"})
    assert project.map_serving() == {**BEFORE, "web": "data"}


async def test_a_rollback_restores_a_service_that_shared_a_volume(clock, world):
    project = Project(world, "atomic")
    await project.deploy({"web": "data", "worker": "data"})
    project.versions = itertools.count(1)
    await project.deploy({"web": "data"})
    await roll_back_or_restore(project, None, "rollback", None)
    assert project.map_serving() == {"web": "data", "worker": "data"}


async def test_a_rollback_does_not_start_a_second_writer_beside_a_remaining_one(clock, world):
    project = Project(world, "atomic")
    await project.deploy(BEFORE)
    await project.submit(EDITS["rename"], slow=["web"])
    await trio.sleep(5)
    changed = {"name": "postgres", "image": "good", "volumes": [{"name": "data", "mount_path": "/data"}]}
    assert (await project.send("PUT", f"/apps/postgres?namespace={STACK}", changed))[0] < 300
    status, response = await project.send("POST", f"/stacks/{STACK}/deploys/2/cancel")
    assert (status, "db and postgres would both write to volume data" in response["message"]) == (409, True)
    await project.settle()
    assert (project.overlaps, project.map_serving()["postgres"]) == ([], "data")
