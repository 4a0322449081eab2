"""Tests volume replication settings in compose files and Kubernetes manifests."""

from pathlib import Path

import pytest
import yaml

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import load
from consensus import commands
from consensus.model.volume_copies import is_pooled
from consensus.model.volume_group import StoragePoolReport
from consensus.queries.volumes.volume_groups import find_replication_policy
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.api.copied_volumes import CopyWorld

DB = "services: {db: {image: db, volumes: ['data:/data']}}\n"


@pytest.fixture
async def world() -> CopyWorld:
    return await CopyWorld().start()


def read_copies(world):
    state = world.fsm.state
    return {key.rpartition("/")[2]: find_replication_policy(state, key).copies for key in state.volumes}


def read_files(main, **others):
    files = {"compose": main, **others}
    return load([Path("/shop/compose")], read=lambda path: files.get(path.name, "").encode()).document


async def put_stack(admin, text, expected=200, files=None, **options):
    status, answer = await admin.send("PUT", "/stacks/shop", {"compose": read_files(text, **(files or {})), **options})
    assert status == expected, answer
    return answer


def find_change(answer, name="data"):
    found = next(each for each in answer["objects"] if (each["kind"], each["name"]) == ("volume", name))
    return found["change"], {field["field"]: (field["old"], field["new"]) for field in found["fields"]}


async def test_the_top_level_setting_applies_to_all_volumes_that_can_be_replicated(admin, world):
    await admin.send("POST", "/volumes/create", {"name": "theirs", "namespace": "shop"})
    text = """
    x-hivemind: {copies: "${COPIES:-2}", max_loss: 30s, routes: [a.example.com=80]}
    include: [other]
    services:
      agent: {image: a, deploy: {mode: global}, volumes: ['spool:/spool']}
    volumes:
      data: {x-hivemind: {failover: manual, pooled: yes}}
      cache: {x-hivemind: {copies: 1}}
      spool:
      theirs: {external: true}
      memory: {driver_opts: {type: tmpfs, device: tmpfs}}
    """
    await put_stack(admin, text, files={"other": "x-hivemind: {copies: 3}\nvolumes: {included: }"})
    assert read_copies(world) == {"data": 2, "cache": 1, "spool": 1, "theirs": 1, "memory": 1, "included": 3}
    data = await admin.get("/volumes/data?namespace=shop")
    assert (data["max_loss"], data["failover"], data["pooled"]) == (30, "manual", True)


async def test_a_redeploy_sets_the_fields_in_the_file_and_keeps_the_rest(admin, world):
    await put_stack(admin, DB + "volumes: {data: }")
    two = DB + "volumes: {data: {x-hivemind: {copies: 2, max_loss: 1m30s}}}"
    plan = await put_stack(admin, two, dry_run=True)
    assert find_change(plan) == ("update", {"copies": ("1", "2"), "max_loss": ("60s", "90s")})
    assert read_copies(world) == {"data": 1}
    await put_stack(admin, two)
    assert find_change(await put_stack(admin, two)) == ("none", {})

    await admin.send("PATCH", "/volumes/data?namespace=shop", {"copies": 3, "failover": "manual"})
    dropped = await put_stack(admin, DB + "volumes: {data: }")
    assert read_copies(world) == {"data": 3}
    assert dropped["warnings"][0].startswith("volume data: keeps its 3 copies")
    assert "volume data: goes from 3 copies to 2, as the file says" in (await put_stack(admin, two))["warnings"]
    data = await admin.get("/volumes/data?namespace=shop")
    assert (data["copies"], data["failover"]) == (2, "manual")


async def test_a_deploy_warns_of_the_restart_and_of_too_few_nodes(admin, world):
    await world.fill("shop/data")
    text = DB + "volumes: {data: {x-hivemind: {copies: 4}}}"
    assert "pool before its apps start" in (await put_stack(admin, text, dry_run=True))["warnings"][0]
    await put_stack(admin, DB + "volumes: {data: }")
    assert "restarts its apps once" in (await put_stack(admin, text, dry_run=True))["warnings"][0]
    assert "volume data: copies: only 3 nodes can have" in " ".join((await put_stack(admin, text))["warnings"])


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("volumes: {data: {x-hivemind: {copies: 0}}}", "volumes.data.x-hivemind.copies"),
        ("volumes: {data: {x-hivemind: {copies: two}}}", "volumes.data.x-hivemind.copies"),
        ("volumes: {data: {x-hivemind: {max_loss: soon}}}", "volumes.data.x-hivemind.max_loss"),
        ("volumes: {data: {x-hivemind: {max_loss: 0}}}", "volumes.data.x-hivemind.max_loss"),
        ("volumes: {data: {x-hivemind: {failover: never}}}", "volumes.data.x-hivemind.failover"),
        ("volumes: {data: {x-hivemind: {pooled: [1]}}}", "volumes.data.x-hivemind.pooled"),
        ("volumes: {data: {x-hivemind: {copys: 2}}}", "volumes.data.x-hivemind: object contains unknown field `copys`"),
        ("volumes: {data: {external: true, x-hivemind: {copies: 2}}}", "volumes.data.x-hivemind: the stack does not"),
        ("volumes: {data: {driver_opts: {type: tmpfs}, x-hivemind: {copies: 2}}}", "x-hivemind: only local volumes"),
        ("x-hivemind: {copies: 10}", "x-hivemind.copies"),
    ],
)
async def test_errors_name_the_field_and_change_nothing(admin, world, text, place):
    assert place in str(await put_stack(admin, DB + text, 400))
    assert not world.fsm.state.volumes


def test_the_key_must_be_a_mapping():
    with pytest.raises(ComposeError, match=r"volumes\.data\.x-hivemind: expected a mapping"):
        read_files(DB + "volumes: {data: {x-hivemind: 2}}")


# -- manifests

CLAIM = "{kind: PersistentVolumeClaim, metadata: {name: %s}, spec: {storageClassName: %s}}"
CLASS = "{kind: StorageClass, metadata: {name: db, annotations: %s}, provisioner: hivemind, parameters: %s}"
SET = """
kind: StatefulSet
metadata: {name: db}
spec:
  template:
    spec:
      containers:
        - {name: db, image: db, volumeMounts: [{name: logs, mountPath: /logs}, {name: data, mountPath: /data}]}
  volumeClaimTemplates: [{metadata: {name: logs}}, {metadata: {name: data}, spec: {storageClassName: %s}}]
"""


async def apply_manifests(admin, *texts, expected=200):
    status, answer = await admin.send("POST", "/manifests", {"objects": [yaml.safe_load(each) for each in texts]})
    assert status == expected, answer
    return answer


async def place(world):
    for plan in (
        lambda state: replicas.plan(state, state.apps),
        lambda state: placement.plan(state, NodeLoadAndCoordinates()),
    ):
        for command in plan(world.fsm.state):
            await world.do(command)


async def test_all_containers_of_a_stateful_set_mount_the_same_claim(admin, world):
    stateful = yaml.safe_load(SET % "hivemind-2-copies")
    pod, mounts = stateful["spec"]["template"]["spec"], [{"name": "data", "mountPath": "/data"}]
    pod["initContainers"] = [{"name": "chown", "image": "db", "volumeMounts": mounts}]
    pod["containers"].append({"name": "backup", "image": "db", "volumeMounts": mounts})
    await apply_manifests(admin, yaml.safe_dump(stateful))
    [app] = world.fsm.state.apps.values()
    names = [mount.name for mount in app.spec.all_volume_mounts if mount.mount_path == "/data"]
    assert names == ["data-db"] * 3


async def test_claims_get_the_replica_count_of_their_storage_class(admin, world):
    default = CLASS % ("{storageclass.kubernetes.io/is-default-class: 'true'}", "{copies: '3'}")
    classes = {"two": "hivemind-2-copies", "named": "db", "unnamed": "null", "none": "''", "foreign": "standard"}
    answer = await apply_manifests(admin, default, *(CLAIM % each for each in classes.items()))
    assert read_copies(world) == {"two": 2, "named": 3, "unnamed": 3, "none": 1, "foreign": 1}
    assert not [warning for warning in answer["warnings"] if "StorageClass" in warning]
    await apply_manifests(admin, CLAIM % ("two", "standard"), CLAIM % ("named", "hivemind-1-copy"))
    assert (read_copies(world)["two"], read_copies(world)["named"]) == (2, 1)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            CLAIM % ("data", "hivemind-2-copy"),
            "PersistentVolumeClaim data.storageClassName: expected hivemind-2-copies",
        ),
        (SET % "hivemind-10-copies", "StatefulSet db.volumeClaimTemplates[data].spec.storageClassName: expected"),
        (CLASS % ("{}", "{copies: many}"), "StorageClass db.parameters.copies: expected"),
        (CLASS % ("{}", "{copies: '2'}"), "StorageClass db: ignored: it applies only to claims in the same manifests"),
    ],
)
async def test_a_storage_class_that_would_not_replicate_is_refused(admin, text, expected):
    assert expected in str(await apply_manifests(admin, text, expected=400))


async def test_later_app_replicas_get_the_volume_replication_of_their_template(admin, world):
    await world.do(commands.ReportPool(StoragePoolReport(node_id="node-3", problem="no btrfs")))
    await apply_manifests(admin, SET % "hivemind-2-copies")
    await place(world)
    await world.do(commands.ScaleApp("db", 3))
    await place(world)
    assert read_copies(world) == {
        f"{name}-db-{slot}": n for name, n in (("data", 2), ("logs", 1)) for slot in (1, 2, 3)
    }
    assert all(is_pooled(copy.engine_name) for copy in world.fsm.state.live_copies.values())
    changed = await apply_manifests(admin, SET % "hivemind-3-copies")
    assert find_change(changed, "data-db-3")[0] == "update"
    assert [read_copies(world)[f"data-db-{slot}"] for slot in (1, 2, 3)] == [3, 3, 3]


@pytest.mark.parametrize(
    ("mount", "place"),
    [
        ({"policy": {"copies": 2}}, "policy: expected per"),
        ({"per_replica": True, "policy": {"max_loss": "x"}}, "max_loss"),
    ],
)
async def test_the_policy_of_a_mount_is_checked(admin, mount, place):
    body = {"name": "db", "image": "db", "volumes": [{"name": "data", "mount_path": "/data", **mount}]}
    status, answer = await admin.send("POST", "/deploy", body)
    assert status == 400
    assert place in str(answer)
