"""Tests the `database` extension of compose files: its fields, when it is suggested, and its volume warnings."""

from typing import Any

import msgspec
import pytest

from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from api.stacks.catalog.data_mount_checks import ServiceStorage
from api.stacks.catalog.data_protection import predict_volume_protection
from consensus import commands
from consensus.model.database import DataFacts
from consensus.model.volume_group import StoragePoolReport, VolumePolicy
from consensus.queries.volumes.volume_groups import find_replication_policy
from tests.api.conftest import Client
from tests.api.copied_volumes import CopyWorld
from tests.api.test_routes_stacks import put_stack

LINE = {"x-hivemind": {"database": "postgres"}}


def describe(volume: Any = None, **keys: Any) -> dict[str, Any]:
    mount = {"type": "volume", "source": "data", "target": "/var/lib/postgresql/data"}
    return {"services": {"db": {"image": "postgres:17", "volumes": [mount], **keys}}, "volumes": {"data": volume or {}}}


def translate(document: dict[str, Any]) -> Any:
    return translate_project(msgspec.convert(document, ComposeProject), "shop")


async def start_world(nodes: int = 3) -> tuple[CopyWorld, Client]:
    world = await CopyWorld().start(nodes)
    return world, Client(world, await world.login())


async def deploy_for_warnings(admin: Client, document: dict[str, Any], **options: Any) -> str:
    status, answer = await put_stack(admin, document, **options)
    assert status < 300, answer
    return "\n".join(answer["warnings"])


def test_the_database_extension_sets_the_app_fields() -> None:
    wanted = translate(describe(**{"x-hivemind": {"database": "postgres", "without_copy": "wait"}}))
    assert (wanted.apps["db"].database, wanted.apps["db"].without_copy) == ("postgres", "wait")
    assert not wanted.notes
    assert not wanted.suggestions


@pytest.mark.parametrize(
    ("own", "field"),
    [
        ({"database": "mysql"}, "x-hivemind.database"),
        ({"database": True}, "x-hivemind.database"),
        ({"database": "postgres", "without_copy": "block"}, "x-hivemind.without_copy"),
        ({"without_copy": "wait"}, "without_copy"),
    ],
)
def test_an_invalid_database_extension_is_refused_by_field_name(own: dict[str, Any], field: str) -> None:
    (refusal,) = translate(describe(**{"x-hivemind": own})).refusals
    assert field in str(refusal)


def test_a_database_that_shares_a_network_must_be_the_main_container() -> None:
    document = describe(**LINE, network_mode="service:vpn")
    document["services"]["vpn"] = {"image": "vpn"}
    assert translate(document).apps["db"].database == "postgres"
    document = describe(**LINE)
    document["services"]["exporter"] = {"image": "exporter", "network_mode": "service:db"}
    assert "services.db.x-hivemind.database: expected a service that is not" in str(translate(document).refusals[0])


@pytest.mark.parametrize(
    ("keys", "is_suggested"),
    [
        ({}, True),
        ({"image": "postgres"}, True),
        ({"image": "postgis/postgis:16-3.4"}, True),
        ({"image": "pgvector/pgvector:pg17"}, True),
        ({"image": "timescale/timescaledb:latest-pg16"}, True),
        ({"command": ["-c", "work_mem=8MB"]}, True),
        ({"command": ["postgres", "-c", "work_mem=8MB"]}, True),
        ({"image": "postgres:13-alpine"}, False),
        ({"image": "prometheuscommunity/postgres-exporter"}, False),
        ({"image": "dpage/pgadmin4"}, False),
        ({"image": "postgrest/postgrest"}, False),
        ({"command": ["pg_dump", "-h", "other"]}, False),
        ({"entrypoint": ["sh", "-c"], "command": ["psql"]}, False),
        ({"volumes": []}, False),
        ({"deploy": {"replicas": 2}}, False),
    ],
)
def test_the_database_extension_is_suggested_for_database_servers(keys: dict[str, Any], is_suggested: bool) -> None:
    assert bool(translate(describe(**keys)).suggestions) == is_suggested


async def test_only_a_diff_suggests_the_database_extension() -> None:
    _, admin = await start_world()
    assert "x-hivemind: {database: postgres}" in await deploy_for_warnings(admin, describe(), dry_run=True)
    assert "database" not in await deploy_for_warnings(admin, describe(), dry_run=True, stage="first")
    assert "database" not in await deploy_for_warnings(admin, describe())


@pytest.mark.parametrize("has_data", [False, True])
async def test_replication_is_announced_once(has_data: bool) -> None:
    world, admin = await start_world()
    if has_data:
        await world.fill("shop/data")
    for options in ({"dry_run": True}, {}):
        said = await deploy_for_warnings(admin, describe(**LINE), **options)
        assert "volume data: gets the storage pool and 2 copies, as db is a database" in said
        assert ("its data moves into the pool before its apps start" in said) == has_data
    assert [(each.copies, each.pooled) for each in world.fsm.state.volume_policies.values()] == [(2, True)]
    assert "volume data" not in await deploy_for_warnings(admin, describe(**LINE))
    assert "keeps its 2 copies" in await deploy_for_warnings(admin, describe(), dry_run=True)


async def allow_pools(world: CopyWorld, *, problem: str = "") -> None:
    for node_id in world.fsm.state.nodes:
        await world.do(commands.ReportPool(StoragePoolReport(node_id=node_id, kind="file", problem=problem)))


@pytest.mark.parametrize("own", [None, {}, {"copies": 1}], ids=["default", "empty", "single"])
@pytest.mark.parametrize("volume", ["existing", "new"])
@pytest.mark.parametrize("pools", ["never", "later", "earlier", "always"])
@pytest.mark.parametrize("app", ["new", "unchanged", "stopped", "changed"])
async def test_a_deploy_announces_exactly_the_default_policy_that_it_applies(
    app: str, pools: str, volume: str, own: dict[str, int] | None
) -> None:
    world, admin = await start_world()
    await allow_pools(world, problem="" if pools in ("earlier", "always") else "no loop devices")
    await world.fill("shop/data")
    if app != "new":
        await deploy_for_warnings(admin, describe(**LINE))
    if app == "stopped":
        await world.do(commands.StopApp("shop/db"))
    if volume == "new":
        await world.do(commands.DeleteVolume("shop/data", force=True))
    await allow_pools(world, problem="" if pools in ("later", "always") else "no loop devices")
    document = describe(None if own is None else {"x-hivemind": own}, **LINE)
    if app == "changed":
        document["services"]["db"]["environment"] = {"TZ": "UTC"}

    was_pooled = find_replication_policy(world.fsm.state, "shop/data").pooled
    planned = await deploy_for_warnings(admin, document, dry_run=True)
    said = await deploy_for_warnings(admin, document)
    policy = find_replication_policy(world.fsm.state, "shop/data")
    gains_pool = policy.pooled and not was_pooled
    assert gains_pool == (app in ("new", "changed") and pools in ("later", "always") and not (own or was_pooled))
    for text in planned, said:
        assert ("volume data: gets the storage pool and 2 copies" in text) == gains_pool, text
        assert ("is a database; its data moves" in text) == (gains_pool and volume == "existing"), text
        assert policy.pooled or "volume data: " in text
    assert policy.copies == (2 if policy.pooled and not own else 1)


@pytest.mark.parametrize(
    ("nodes", "option", "body"), [(3, "--copies 2", {"copies": 2}), (1, "--pooled", {"pooled": True})]
)
async def test_the_advice_for_an_unchanged_database_protects_it(nodes: int, option: str, body: dict[str, Any]) -> None:
    world, admin = await start_world(nodes)
    await allow_pools(world, problem="no loop devices")
    await world.fill("shop/data")
    await deploy_for_warnings(admin, describe(**LINE))
    await allow_pools(world)
    said = await deploy_for_warnings(admin, describe(**LINE))
    assert f"`hivemind volume update data -n shop {option}`" in said
    assert not world.fsm.state.volume_policies
    assert not world.fsm.state.deployments

    assert (await admin.send("PATCH", "/volumes/data?namespace=shop", body))[0] == 200
    assert "volume data" not in await deploy_for_warnings(admin, describe(**LINE))
    policy = world.fsm.state.volume_policies["shop/data"]
    assert (policy.needs_storage_pool, policy.copies) == (True, body.get("copies", 1))


async def test_a_template_plan_promises_the_default_policy_only_for_a_new_database() -> None:
    world, admin = await start_world()

    def is_replica_promised() -> bool:
        storage = {"db": ServiceStorage(volume="data")}
        return predict_volume_protection(world.fsm.state, "shop", translate(describe(**LINE)), storage)[
            "data"
        ].is_copied

    assert is_replica_promised()
    await allow_pools(world, problem="no loop devices")
    await deploy_for_warnings(admin, describe(**LINE))
    await allow_pools(world)
    assert not is_replica_promised()


async def test_a_volume_without_a_replica_or_a_pool_is_reported() -> None:
    _, admin = await start_world(2)
    assert "once there are 3 nodes with a pool" in await deploy_for_warnings(admin, describe(**LINE), dry_run=True)
    assert "without the storage pool" in await deploy_for_warnings(
        admin, describe({"x-hivemind": {"max_loss": "30s"}}, **LINE)
    )


async def test_a_single_node_database_is_reported_once_it_could_be_replicated() -> None:
    world, admin = await start_world(1)
    await deploy_for_warnings(admin, describe(**LINE))
    for node_id in ("node-2", "node-3"):
        assert "volume data" not in await deploy_for_warnings(admin, describe(**LINE))
        await world.add_node(node_id)
        await world.do(commands.ReportPool(StoragePoolReport(node_id=node_id, kind="file")))
    (key,) = world.fsm.state.volumes
    assert world.fsm.state.volume_policies[key].awaits_replica
    assert "volume data" not in await deploy_for_warnings(admin, describe(**LINE))
    # As released versions stored it.
    await world.do(commands.SetVolumePolicy(VolumePolicy(volume=key, pooled=True)))
    for volume in ({}, {"x-hivemind": {"pooled": True}}):
        assert "volume data: has no replica on another node" in await deploy_for_warnings(
            admin, describe(volume, **LINE)
        )
    for volume in ({"x-hivemind": {"copies": 1}}, {"x-hivemind": {"copies": 2}}, {}):
        assert "no replica" not in await deploy_for_warnings(admin, describe(volume, **LINE))


async def test_a_diff_refuses_a_newer_major_version() -> None:
    world, admin = await start_world()
    await world.fill("shop/data")
    await deploy_for_warnings(admin, describe(**LINE))
    ((app, _),), (copy,) = world.fsm.state.apps.items(), world.fsm.state.live_copies.values()
    data = DataFacts(volume="shop/data", major=17, line=copy.line, superuser="postgres")
    await world.do(commands.ReportDatabase(app=app, node_id="node-1", data=data))
    status, answer = await put_stack(admin, describe(**LINE, image="postgres:18"), dry_run=True)
    assert status == 409
    assert "hivemind database upgrade db -n shop --image postgres:18" in str(answer)
