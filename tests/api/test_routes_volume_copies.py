"""Tests the volume replica routes: policies, warnings, lag, promotion, permissions, quotas and advice."""

from typing import Any

import pytest
import trio
from msgspec.structs import replace

from api.resources.mirror_status import LIST_TIMEOUT_S
from consensus import commands
from consensus.model.alert import AlertKind, Severity
from consensus.model.volume import Volume
from consensus.model.volume_group import StoragePoolReport
from consensus.queries.alert_reconciliation import raise_alert
from consensus.queries.nodes.stranded_tasks import explain_stranded_task
from runtime.volumes.mirrors.lag_clock import UNKNOWN_AGE_S
from tests.api.conftest import NOW_S, Client
from tests.api.copied_volumes import CopyWorld, mount
from tests.api.test_scopes import scoped

POLICY = ("copies", "pooled", "max_loss", "failover")
GIB = 1 << 30


@pytest.fixture
async def world() -> CopyWorld:
    return await CopyWorld().start()


async def read_policy(admin: Any, name: str) -> tuple[Any, ...]:
    volume = await admin.get(f"/volumes/{name}")
    return tuple(volume[field] for field in POLICY)


async def read_copies(client: Any, name: str = "data") -> list[tuple[str, str, float | None]]:
    copies = (await client.get(f"/volumes/{name}"))["replication"]["copies"]
    return [(copy["node_id"], copy["state"], copy["lag_s"]) for copy in copies]


async def patch_volume(client: Any, name: str, **body: Any) -> str:
    """The warnings of a change that succeeds."""
    status, answer = await client.send("PATCH", f"/volumes/{name}", body)
    assert status == 200, answer
    return "\n".join(answer.get("warnings", ()))


# -- policies


async def test_a_patch_keeps_other_fields_and_a_new_volume_gets_the_default_policy(admin: Any, world: Any) -> None:
    await admin.send("POST", "/volumes/create", {"name": "old", "node": "node-1"})
    await world.do(commands.SetSetting("volumes.copies", 3))
    status, answer = await admin.send("POST", "/volumes/create", {"name": "data", "max_loss": "2m"})
    assert (status, answer) == (201, {"name": "data", "message": "Volume created successfully"})
    assert await read_policy(admin, "data") == (3, False, 120, "auto")
    await patch_volume(admin, "data", failover="manual")
    await patch_volume(admin, "data", copies=2)
    assert await read_policy(admin, "data") == (2, False, 120, "manual")
    assert await read_policy(admin, "old") == (1, False, 60, "auto")


@pytest.mark.parametrize(
    "body",
    [
        *({"copies": value} for value in (0, 10, -1, 1.5, "two", True)),
        *({"max_loss": value} for value in (0, -1, "", "soon", "400d", 1e300)),
        *({"sync_interval": value} for value in (0, -1, 1, "", "soon", "31s", 1e300)),
        *({"size": value} for value in ("", "big", -1)),
        {"pooled": "yes"},
        {"failover": "never"},
    ],
    ids=str,
)
async def test_an_invalid_value_is_rejected_with_the_field_name(admin: Any, world: Any, body: dict[str, Any]) -> None:
    await world.fill("data", pooled=True)
    before = world.fsm.state
    for method, path, more in (("PATCH", "/volumes/data", {}), ("POST", "/volumes/create", {"name": "new"})):
        status, error = await admin.send(method, path, body | more)
        assert (status, error["message"].partition(":")[0]) == (400, *body), error
    assert (world.fsm.state.volumes, world.fsm.state.volume_policies) == (before.volumes, before.volume_policies)


async def test_the_interval_stays_within_max_loss(admin: Any, world: Any) -> None:
    await world.fill("data", pooled=True)
    await patch_volume(admin, "data", max_loss="10m", sync_interval="5m")
    status, error = await admin.send("PATCH", "/volumes/data", {"max_loss": "9m"})
    assert (status, "at most half of max_loss (540 s), got 300 s" in error["message"]) == (400, True)
    await patch_volume(admin, "data", sync_interval="4m")
    assert (await admin.get("/volumes/data"))["sync_interval"] == 240


async def test_only_local_volumes_accept_replication_fields(admin: Any, world: Any) -> None:
    snapshot = Volume(name="monday", node_id="node-1", cloned_from="data", snapshot=True, created_at_s=NOW_S)
    await world.do(commands.CreateVolume(snapshot))
    await admin.send("POST", "/volumes/create", {"name": "memory", "type": "ephemeral"})
    for field, value in (*zip(POLICY, (2, True, "5s", "manual"), strict=True), ("size", "1G")):
        requests = [("PATCH", "/volumes/memory", {}), ("PATCH", "/volumes/monday", {})]
        requests += [("POST", "/volumes/create", {"name": "new", "type": "ephemeral"})] * (field != "size")
        for method, path, more in requests:
            status, error = await admin.send(method, path, {field: value, **more})
            assert (status, error["message"].partition(": only ")[0]) == (400, field), error
    assert (await admin.send("PATCH", "/volumes/memory", {}))[0] == 400
    assert (await admin.send("PATCH", "/volumes/none", {"copies": 2}))[0] == 404
    assert not world.fsm.state.volume_policies


async def test_only_pooled_volumes_can_be_resized(admin: Any, world: Any) -> None:
    await world.fill("plain")
    await world.fill("data", pooled=True)
    status, error = await admin.send("PATCH", "/volumes/plain", {"size": "2G", "copies": 2})
    assert (status, "`hivemind volume update plain --pooled -n default`" in error["message"]) == (409, True)
    assert await read_policy(admin, "plain") == (1, False, 60, "auto")
    for size, stored, is_lower in (("2G", "2G", True), ("3G", "3G", False), ("1G", "1G", True), (0, None, False)):
        assert ("writes fail" in await patch_volume(admin, "data", size=size)) == is_lower
        assert (await admin.get("/volumes/data"))["size"] == stored


async def test_concurrent_changes_do_not_undo_each_other(admin: Any, world: Any, monkeypatch: Any) -> None:
    await world.fill("data", copies=2)
    propose = world.proposer.propose

    async def overtake(command: Any, **options: Any) -> Any:
        await propose(commands.SetVolumePolicy(replace(world.fsm.state.volume_policies["data"], copies=3)))
        return await propose(command, **options)

    monkeypatch.setattr(world.proposer, "propose", overtake)
    assert (await admin.send("PATCH", "/volumes/data", {"max_loss": 5}))[0] == 200
    assert await read_policy(admin, "data") == (3, False, 5, "auto")


async def test_a_policy_is_part_of_an_atomic_batch(admin: Any, world: Any) -> None:
    operations = [
        {"method": "POST", "path": "/volumes/create", "body": {"name": "data", "copies": 2}},
        {"method": "PATCH", "path": "/volumes/data", "body": {"max_loss": 5}},
    ]
    status, answer = await admin.send("POST", "/batch", {"atomic": True, "operations": operations})
    assert status == 200, answer
    assert await read_policy(admin, "data") == (2, False, 5, "auto")


# -- warnings


async def test_replicating_a_volume_with_data_restarts_its_apps_and_includes_co_mounted_volumes(
    admin: Any, world: Any
) -> None:
    await world.fill("data")
    await world.fill("wal")
    assert await patch_volume(admin, "data", max_loss=5) == ""
    await world.deploy("db", replicas=1, volumes=mount("data", "wal"))
    assert (await patch_volume(admin, "data", copies=2)).splitlines() == [
        "copies: the volumes that are mounted together with this one get 2, too: wal",
        "the data moves into the storage pool of node node-1, which restarts db once",
    ]
    assert "the volume has 2, because it is mounted together with data" in await patch_volume(admin, "wal", copies=1)


@pytest.mark.parametrize(
    ("spec", "warning"),
    [
        ({"network_mode": "host"}, "failover: db "),
        ({"cap_add": ["NET_ADMIN"]}, "failover: db "),
        ({"mode": "global"}, "copies: db is a global app"),
    ],
)
async def test_an_app_that_prevents_replication_or_failover_causes_a_warning(
    admin: Any, world: Any, spec: Any, warning: str
) -> None:
    await world.fill("data", pooled=True)
    await world.deploy("db", replicas=1, running=False, volumes=mount("data"), **spec)
    assert (await patch_volume(admin, "data", copies=2)).startswith(warning)
    assert "failover:" not in await patch_volume(admin, "data", failover="manual")


async def test_a_node_shortage_is_reported_only_to_users_who_may_read_nodes() -> None:
    world = await CopyWorld().start(nodes=2)
    admin, nora = Client(world, await world.login()), await scoped(world, ("*", "*", "namespace/shop"))
    status, answer = await admin.send("POST", "/volumes/create", {"name": "shop/data", "copies": 3})
    pools, fence = answer["warnings"]
    assert (status, "only 2 nodes can have" in pools, "fewer than 3 nodes" in fence) == (201, True, True)
    await world.fill("shop/old")
    await world.do(commands.ReportPool(StoragePoolReport(node_id="node-1", problem="kernel 4.4 has no btrfs")))
    assert "kernel 4.4" in await patch_volume(admin, "old", pooled=True)
    hidden = await patch_volume(nora, "old", pooled=True) + await patch_volume(nora, "data", copies=3)
    assert ("node-1 cannot have" in hidden, "too few nodes" in hidden) == (True, True)
    assert ("kernel" in hidden, "only 1" in hidden) == (False, False)


# -- views


async def test_unreplicated_volumes_need_no_call_to_a_node(admin: Any, world: Any) -> None:
    await world.copy("data")
    await world.fill("plain")
    volume = await admin.get("/volumes/plain")
    assert (volume["replication"], volume["in_pool"], world.volumes.asked_for_rounds) == (None, False, [])


async def test_a_list_calls_each_node_once_and_graphql_matches_it(admin: Any, world: Any) -> None:
    await world.copy("data", "wal", mirrors=("node-2", "node-3"))
    await world.copy("files")
    data, files, _ = (await admin.get("/volumes"))["volumes"]
    assert sorted(world.volumes.asked_for_rounds) == ["node-2", "node-3"]
    assert data == await admin.get("/volumes/data")
    shown = data["replication"]
    assert (shown["ready"], shown["wanted"], shown["copied_with"], shown["auto_failover"]) == (3, 3, ["wal"], True)
    assert files["replication"]["copies"][1] == {
        "node_id": "node-2",
        "zone": "zone1",
        "role": "copy",
        "state": "ready",
        "lag_s": 1.0,
        "data_at": "2025-06-15T15:06:39Z",
    }
    query = '{ volume(id: "files") { replication { copies { node_id zone role state lag_s data_at } } } }'
    _, answer, _ = await admin.request("POST", "/graphql", {"query": query})
    assert answer["data"]["volume"]["replication"]["copies"] == files["replication"]["copies"]


async def test_a_lag_that_was_not_observed_is_null(admin: Any, world: Any) -> None:
    await world.copy("data", "wal")
    group, rounds = world.find_group("data"), world.volumes.rounds
    data, wal = (group.keys[name] for name in ("data", "wal"))
    status = rounds["node-2"][data]
    cases = [
        ({data: status, wal: replace(status, age_s=61.0)}, "late", 61.0, "above max_loss (60 s)"),
        (dict.fromkeys((data, wal), replace(status, epoch=group.epoch - 1)), "syncing", 1.0, "no replica is complete"),
        ({data: status, wal: replace(status, round="other")}, "syncing", None, "no replica is complete"),
        ({data: status, wal: replace(status, age_s=UNKNOWN_AGE_S)}, "late", None, "above max_loss"),
        ({data: status}, "syncing", None, "no replica is complete"),
    ]
    for answer, word, lag_s, reason in cases:
        rounds["node-2"] = answer
        assert await read_copies(admin) == [("node-1", "writing", None), ("node-2", word, lag_s)]
        shown = (await admin.get("/volumes/data"))["replication"]
        assert (shown["ready"], shown["auto_failover"], reason in shown["manual_because"]) == (1, False, True)
    del rounds["node-2"]
    assert (await read_copies(admin))[1] == ("node-2", "unknown", None)


@pytest.mark.slow
async def test_an_unresponsive_node_delays_a_list_briefly_and_a_lost_one_is_not_called(admin: Any, world: Any) -> None:
    await world.copy("data", mirrors=("node-2", "node-3"))
    world.volumes.rounds["node-2"] = None
    with trio.fail_after(2 * LIST_TIMEOUT_S):
        (volume,) = (await admin.get("/volumes"))["volumes"]
    assert [copy["state"] for copy in volume["replication"]["copies"]] == ["writing", "unknown", "ready"]
    await world.lose("node-2")
    world.volumes.asked_for_rounds.clear()
    assert (await read_copies(admin))[1] == ("node-2", "unreachable", None)
    assert world.volumes.asked_for_rounds == ["node-3"]


async def test_a_move_and_its_failure_are_shown(admin: Any, world: Any) -> None:
    await world.fill("data", pooled=True)
    await world.do(commands.BeginHandover("data", "node-2"))
    move = (await admin.get("/volumes/data"))["replication"]["move"]
    assert (move["to"], move["stage"]) == ("node-2", "copying")
    await world.do(commands.CancelHandover("data", world.find_group("data").handover.since_s, "the disk is full"))
    shown = (await admin.get("/volumes/data"))["replication"]
    assert (shown["move"], shown["failed_move"]["problem"]) == (None, "the disk is full")


# -- promotions


async def test_a_promotion_reports_the_data_loss_before_it_is_confirmed(admin: Any, world: Any) -> None:
    await world.copy("data", "wal", mirrors=("node-2", "node-3"), unfenced="db has the host's network")
    for body in (None, {"dry_run": True}):
        status, error = await admin.send("POST", "/volumes/data/promote", body)
        assert (status, "`hivemind volume move data NODE" in error["message"]) == (409, True)
    await world.lose("node-1")
    world.set_round("data", "node-2", 100.0)
    assert await read_copies(admin) == [
        ("node-1", "unreachable", None),
        ("node-2", "ready", 100),
        ("node-3", "ready", 1),
    ]
    for node in ("node-1", "node-9"):
        status, error = await admin.send("POST", "/volumes/data/promote", {"node": node})
        assert (status, error["message"][:5]) == (400, "node:")

    status, plan = await admin.send("POST", "/volumes/data/promote", {"dry_run": True})
    assert (status, world.find_group("data").failover) == (200, None)
    assert "on node node-3 lacks what was written to volumes data, wal after 2025-06-15T15:06:39Z" in plan["loss"]
    assert ["is not fenced" in text for text in plan["warnings"]] == [True]

    status, order = await admin.send("POST", "/volumes/wal/promote", {"node": "node-2"})
    assert (status, "node-3 is newer" in order["warnings"][1], "15:05:00Z" in order["loss"]) == (202, True, True)
    pending = (await admin.get("/volumes/data"))["replication"]["pending_failover"]
    assert (pending["ordered"], pending["to"]) == (True, "node-2")
    await world.finish_failover("data", "node-2")
    shown = (await admin.get("/volumes/data"))["replication"]
    assert (shown["writer"], shown["last_failover"]["data_at"]) == ("node-2", "2025-06-15T15:06:39Z")


async def test_no_promotion_is_recorded_for_unreachable_replicas(admin: Any, world: Any) -> None:
    await world.copy("data")
    await world.lose("node-1")
    await world.lose("node-2")
    status, error = await admin.send("POST", "/volumes/data/promote")
    assert (status, "start node-2 or node-1" in error["message"]) == (409, True)
    assert world.find_group("data").failover is None


# -- rights


async def test_a_member_changes_and_promotes_only_in_the_namespace_and_sees_no_zones(world: Any) -> None:
    await world.copy("shop/data")
    await world.copy("other/secret")
    await world.lose("node-1")
    nora = await scoped(world, ("*", "*", "namespace/shop"))
    viewer = Client(world, await world.login("vera"))
    for method, suffix, body in (("PATCH", "", {"copies": 3}), ("POST", "/promote", {})):
        assert (await nora.send(method, f"/volumes/secret{suffix}?namespace=other", body))[0] == 404
        assert (await viewer.send(method, f"/volumes/data{suffix}", body))[0] == 403
        assert (await nora.send(method, f"/volumes/data{suffix}", body))[0] < 300
    (volume,) = (await nora.get("/volumes"))["volumes"]
    plan = (await nora.send("POST", "/volumes/data/promote", {"dry_run": True}))[1]
    assert {copy["zone"] for copy in (*volume["replication"]["copies"], *plan["copies"])} == {None}


async def test_a_group_across_namespaces_needs_permissions_in_all(world: Any) -> None:
    """Apps of the first version could mount any volume."""
    await world.copy("other/secret", "shop/data")
    await world.lose("node-1")
    nora = await scoped(world, ("*", "*", "namespace/shop"))
    for method, suffix, body in (("PATCH", "", {"copies": 3}), ("POST", "/promote", {})):
        status, error = await nora.send(method, f"/volumes/data{suffix}", body)
        assert (status, "secret" in error["message"]) == (403, False)
    assert "secret" not in str(await nora.get("/volumes/data"))


# -- quotas


@pytest.fixture
async def tenant(admin: Any) -> Any:
    """Returns the GiB that the tenant of the namespace `shop` uses, of 5."""
    body = {"name": "Shop", "namespaces": ["shop"], "resource_quotas": {"storage_limit": "5G"}}
    assert (await admin.send("POST", "/tenants", body))[0] == 201

    async def measure() -> float:
        return float((await admin.get("/tenants/shop/usage"))["storage_usage"] / GIB)

    return measure


async def refuse_for_quota(admin: Any, method: str, path: str, body: Any) -> None:
    status, error = await admin.send(method, path, body)
    assert (status, "quota of tenant 'shop': storage" in error["message"]) == (409, True), error


async def test_each_volume_replica_counts_against_the_quota(admin: Any, world: Any, tenant: Any) -> None:
    await refuse_for_quota(admin, "POST", "/volumes/create", {"name": "shop/data", "size": "2G", "copies": 3})
    await admin.send("POST", "/volumes/create", {"name": "shop/data", "size": "2G", "copies": 2})
    await admin.send("POST", "/volumes/create", {"name": "elsewhere", "size": "2G", "copies": 2})
    assert await tenant() == 4
    await refuse_for_quota(admin, "PATCH", "/volumes/data", {"copies": 3})
    await refuse_for_quota(admin, "PATCH", "/volumes/data", {"size": "3G"})
    await refuse_for_quota(admin, "POST", "/volumes/create", {"name": "shop/more", "size": "2G"})
    await patch_volume(admin, "data", copies=1)
    assert await tenant() == 2


@pytest.mark.parametrize("strategy", [None, {"type": "blue-green"}])
async def test_volumes_mounted_with_a_replicated_one_count_against_the_quota(
    admin: Any, tenant: Any, strategy: Any
) -> None:
    await admin.send("POST", "/volumes/create", {"name": "shop/data", "copies": 2})
    await admin.send("POST", "/volumes/create", {"name": "shop/large", "size": "2G"})
    app = {
        "name": "db",
        "namespace": "shop",
        "image": "x",
        "volumes": [each | {"shared": True} for each in mount("data")],
    }
    app |= {} if strategy is None else {"update_strategy": strategy}
    both = app | {"volumes": [each | {"shared": True} for each in mount("data", "large")]}
    await refuse_for_quota(admin, "POST", "/deploy", both)
    await refuse_for_quota(
        admin, "POST", "/jobs", {"name": "j", "namespace": "shop", "image": "x", "volumes": both["volumes"]}
    )
    assert (await admin.send("POST", "/deploy", app))[0] == 201
    await refuse_for_quota(admin, "PUT", "/apps/db", both)
    await patch_volume(admin, "large", size="1.5G")
    assert (await admin.send("PUT", "/apps/db", both))[0] < 300
    assert await tenant() == 5


async def test_the_default_replica_count_counts_against_the_quota(admin: Any, world: Any, tenant: Any) -> None:
    await world.fill("shop/old")
    await world.do(commands.SetSetting("volumes.copies", 2))
    app = {"name": "db", "namespace": "shop", "image": "x"}
    await refuse_for_quota(admin, "POST", "/deploy", app | {"volumes": mount("a", "b", "c")})
    own = [{"name": "own", "mount_path": "/own", "per_replica": True}]
    await refuse_for_quota(admin, "POST", "/deploy", app | {"volumes": own, "replicas": 3})
    await world.deploy("db", namespace="shop", replicas=2, volumes=own)
    assert await tenant() == 5


# -- advice


async def test_a_waiting_app_suggests_recovery_only_when_manual_action_is_needed(admin: Any, world: Any) -> None:
    await world.copy("data", "wal")
    (task_id,) = await world.deploy("db", replicas=1, volumes=mount("data", "wal"))

    async def read_advice() -> list[str]:
        state = world.fsm.state
        return [explain_stranded_task(state, state.tasks[task_id]), (await admin.get("/volumes/data"))["message"]]

    await world.lose("node-1")
    assert all("is about to take over" in text and "recover " not in text for text in await read_advice())
    await world.delay_failover("data", "the copy is 90 s behind")
    command = "`hivemind stack recover default`"
    assert [text.count(command) for text in await read_advice()] == [1, 1]
    assert (await admin.get("/volumes/data"))["replication"]["manual_because"] == "the copy is 90 s behind"
    await world.lose("node-2")
    assert all(
        "start node node-2, which has a replica" in text and "stack recover" not in text for text in await read_advice()
    )


@pytest.mark.parametrize("cause", ["reschedule_after", "many nodes"])
async def test_no_failover_is_announced_if_the_leader_will_postpone_it(admin: Any, world: Any, cause: str) -> None:
    await world.copy("data")
    await world.deploy("db", replicas=1, volumes=mount("data"), reschedule_after=None if " " in cause else "1h")
    state = world.fsm.state
    await world.do(commands.PlaceTasks([commands.Placement(each, "node-1") for each in state.unplaced_task_ids]))
    await world.lose("node-1")
    if cause == "many nodes":
        details = {"severity": Severity.CRITICAL, "resource": "cluster", "message": "lost", "wall_s": 1.0}
        await world.do(raise_alert(state, AlertKind.MASS_NODE_LOSS, **details))
    assert "`hivemind stack recover default`" in (await admin.get("/volumes/data"))["message"]
    group = world.find_group("data")
    await world.do(commands.BeginFailover(group.id, group.epoch))
    shown = await admin.get("/volumes/data")
    assert "about to" not in shown["message"]
    assert cause in shown["replication"]["pending_failover"]["problem"]


async def test_an_app_that_waits_for_its_node_prevents_a_failover(admin: Any, world: Any) -> None:
    await world.copy("data", "wal")
    await admin.send("POST", "/volumes/create", {"name": "far", "type": "nfs", "server": "10.9.9.9", "path": "/far"})
    await world.deploy("db", replicas=1, volumes=[*mount("wal"), *mount("far")])
    shown = (await admin.get("/volumes/data"))["replication"]
    assert not shown["auto_failover"]
    assert "app db also writes to a volume on a server" in shown["manual_because"]
    await world.lose("node-1")
    assert "`hivemind stack recover default`" in (await admin.get("/volumes/data"))["message"]


async def test_a_drained_node_suggests_one_move_for_volumes_in_the_pool(world: Any) -> None:
    await world.fill("data", pooled=True)
    await world.fill("wal", pooled=True)
    (task_id,) = await world.deploy("db", replicas=1, volumes=mount("data", "wal"))
    state = world.fsm.state
    state = replace(state, nodes=state.nodes.set("node-1", replace(state.nodes["node-1"], maintenance=True)))
    commands_named = explain_stranded_task(state, state.tasks[task_id]).split("`")[1::2]
    assert commands_named == ["hivemind node activate node-1", "hivemind volume move data NODE -n default"]


async def test_missing_data_suggests_recovery_first(admin: Any, world: Any) -> None:
    await world.copy("data")
    await world.do(commands.ReportCopies("node-1", absent=(world.choose_copy_name("data"),)))
    volume, (alert,) = await admin.get("/volumes/data"), (await admin.get("/alerts"))["alerts"]
    for text in (volume["message"], alert["message"]):
        assert text.split("`")[1] == "hivemind stack recover default"
    status, plan = await admin.send("POST", "/volumes/data/promote")
    assert (status, "does not find the data" in plan["loss"], plan["warnings"]) == (202, True, [])


async def test_a_size_that_a_node_may_ignore_gets_a_warning_until_the_volume_is_pooled(admin):
    async def warns(method, path, **body):
        status, response = await admin.send(method, path, body)
        assert status < 300, response
        return any("project quotas" in each for each in response.get("warnings", ()))

    assert await warns("POST", "/volumes/create", name="sized", size="10M")
    assert await warns("PATCH", "/volumes/sized", size="20M")
    assert not await warns("PATCH", "/volumes/sized", pooled=True)
    for number, fields in enumerate([{"pooled": True}, {"without_quota": "refuse"}, {"type": "ephemeral"}]):
        assert not await warns("POST", "/volumes/create", name=f"v{number}", size="10M", **fields)
