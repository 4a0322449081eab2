"""Tests the plan of an adoption, and where its data is copied. `tests/sim/cluster` tests complete adoptions."""

import pytest
from msgspec.structs import replace

from api.stacks import deploy_steps
from consensus import commands
from consensus.log.feature_levels import ADOPTIONS
from consensus.model.volume_copies import is_pooled
from consensus.queries.network.hostnames import find_stable_hostname
from consensus.queries.volumes.volume_groups import awaits_pool_move, belongs_in_pool, is_in_pool
from hivemind.orchestrator.stacks.stack_deploys import DeployStep, decide_deploy_step
from runtime.adoption.inventory import FIND_PROJECT, SURVEY_PROJECT, ProjectContainer, ProjectSurvey
from runtime.engine.base import ContainerInspection, Mount
from tests.api.conftest import NOW_S, Client, World
from tests.api.copied_volumes import CopyWorld

ANONYMOUS = "a" * 64


def make_container(service, *mounts, number=1):
    found = [text.split(":") for text in mounts]
    return ProjectContainer(
        engine_id=f"{service}{number}".encode().hex().ljust(64, "0"),
        name=f"shop-{service}-{number}",
        service=service,
        number=number,
        image="app",
        is_one_off=False,
        is_running=True,
        restart_policy="always",
        mounts=tuple(
            Mount(kind="bind" if "/" in each[0] else "volume", source=each[0], target=each[1]) for each in found
        ),
    )


def make_service(*mounts, **keys):
    volumes = [{"type": "volume", "source": text.split(":")[0], "target": text.split(":")[1]} for text in mounts]
    return {"image": "app", "volumes": volumes, **keys}


async def adopt(world, containers, services, volumes, *, more={}, nodes=("node-1",), **body):  # noqa: B006
    names = (mount.source for each in containers for mount in each.mounts if mount.kind == "volume")
    directories = {name: f"/docker/{name}" for name in names} | more

    async def find(node, project):
        return containers if node in nodes else []

    async def survey(node, project):
        inspections = {each.engine_id: ContainerInspection({}, {"RepoTags": ["app"]}) for each in containers}
        return ProjectSurvey(containers=containers, volumes=directories, writers={}, images={}, inspections=inspections)

    world.deps.nodes.handlers |= {FIND_PROJECT: find, SURVEY_PROJECT: survey}
    body = {"compose": {"services": services, "volumes": volumes}, "adopt": True, "atomic": True, **body}
    return await Client(world, await world.login()).send("PUT", "/stacks/shop", body)


def map_sources(response):
    return {each["volume"]: each["source"] for each in response["adoption"]["copies"]}


async def test_adopted_volumes_use_the_container_mounts_or_else_the_compose_defaults(world):
    containers = [make_container("web", "renamed:/data", "Shared:/shared", "/srv/old:/files")]
    containers.append(replace(make_container("old", "dropped:/logs"), is_running=False))
    services = {"web": make_service("data:/data", "outside:/shared", "files:/files")}
    volumes = {"data": {}, "files": {}, "idle": {}, "new": {}, "outside": {"external": True, "name": "shared"}}
    status, response = await adopt(world, containers, services, volumes, more={"shop_idle": "/i", "shop_data": "/d"})
    assert status == 200, response
    assert map_sources(response) == {
        "data": "Docker volume renamed",
        "files": "/srv/old",
        "idle": "Docker volume shop_idle",
        "shared": "Docker volume Shared",
    }
    assert [text for text in response["warnings"] if "Docker volume dropped is not copied" in text]
    assert "hivemind.stack" not in world.fsm.state.volumes["shop/shared"].labels


async def test_each_replica_keeps_its_anonymous_volume(world):
    containers = [make_container("web", f"{str(number) * 64}:/cache", number=number) for number in (7, 3)]
    assert (await adopt(world, containers, {"web": make_service(scale=2)}, {}))[0] == 200
    volumes = world.fsm.state.stack_deploys["shop/1"].adoption.volumes
    assert [(each.owner.slot, each.docker_volume[0]) for each in volumes] == [(1, "3"), (2, "7")]


@pytest.mark.parametrize(
    ("containers", "more", "message"),
    [
        ([make_container("web", "one:/data"), make_container("api", "two:/data")], {}, "expected one source"),
        ([make_container("web", "logs:/logs")], {}, "the stack would not get that data"),
        ([make_container("renamed", f"{ANONYMOUS}:/x")], {}, "the stack would not get that data"),
        ([make_container("web", "nas:/data")], {"nas": ""}, "has no files on the node"),
        ([make_container(name, f"{ANONYMOUS}:/x") for name in ("web", "api")], {}, "share this anonymous volume"),
    ],
)
async def test_data_without_one_clear_source_is_refused(world, containers, more, message):
    services = {name: make_service("data:/data") for name in ("web", "api")}
    status, error = await adopt(world, containers, services, {"data": {}}, more=more)
    assert (status, message in error["message"], len(world.fsm.state.volumes)) == (400, True, 0), error


async def test_a_refused_file_is_not_compared_with_the_project(world):
    volumes = {"data": {"driver_opts": {"type": "none", "o": "bind", "device": "./data"}}}
    containers = [make_container("web", "shop_data:/data")]
    status, error = await adopt(world, containers, {"web": make_service("data:/data")}, volumes)
    assert (status, "absolute path" in error["message"], "compose up" in error["message"]) == (400, True, False), error


@pytest.mark.parametrize("level", [ADOPTIONS - 1])
async def test_all_nodes_must_be_upgraded(world: World):
    status, error = await adopt(world, [make_container("web")], {"web": make_service()}, {})
    assert (status, f"feature level {ADOPTIONS}" in error["message"]) == (409, True), error


async def test_the_node_must_be_unambiguous_and_have_the_other_volumes():
    world, containers = await CopyWorld().start(), [make_container("web", "shop_data:/data")]
    project = {"web": make_service("data:/data", "more:/more")}, {"data": {}, "more": {}}
    _, error = await adopt(world, containers, *project, nodes=("node-2", "node-3"))
    assert "nodes node-2, node-3 each have a project" in error["message"]
    await world.fill("shop/more")
    _, error = await adopt(world, containers, *project, nodes=("node-2",))
    assert "hivemind volume move more node-2 -n shop" in error["message"]


@pytest.mark.parametrize(
    ("service", "settings", "pooled"),
    [
        ({}, {}, 0),
        ({}, {"pooled": True}, 1),
        ({}, {"copies": 2}, 3),
        ({"image": "postgres:17", "x-hivemind": {"database": "postgres"}}, {}, 3),
    ],
)
async def test_adopted_data_is_copied_directly_to_its_final_location(service, settings, pooled):
    world, data = await CopyWorld().start(), "/var/lib/postgresql/data"
    containers = [make_container("db", f"shop_data:{data}", "/srv/init:/init", f"{ANONYMOUS}:/cache")]
    services = {"db": make_service(f"data:{data}", "init:/init", **service)}
    status, response = await adopt(world, containers, services, {"data": {"x-hivemind": settings}, "init": {}})
    assert status == 200, response
    adoption = world.fsm.state.stack_deploys["shop/1"].adoption
    assert sum(is_pooled(each.engine_name) for each in adoption.volumes) == pooled

    await world.do(commands.StopAdoptedProject("shop/1", adoption.containers))
    await world.do(commands.BindAdoptedVolumes("shop/1"))
    row = world.fsm.state.stack_deploys["shop/1"]
    assert decide_deploy_step(world.fsm.state, row, NOW_S, 0.0) is DeployStep.START
    await deploy_steps.start_queued_deploy(world.app.dispatcher.services, row)
    state = world.fsm.state
    assert len(state.resolve_task_spec(next(iter(state.tasks.values()))).all_volume_mounts) == 3
    assert [find_stable_hostname(state, task) for task in state.tasks.values()] == [containers[0].engine_id[:12]]
    for name in state.volumes:
        assert (is_in_pool(state, name), awaits_pool_move(state, name)) == (belongs_in_pool(state, name), False)
