"""Tests that one table lists every operation that deletes or replaces volume data, and that its undo works.

The operations are found in the code: the commands that end, discard or renew a copy of a volume's data, and the routes
that can send such a command, change data on a node, or run other routes.
"""

from typing import Any, NamedTuple

import click
import pytest

from api.catalog import all_routes
from api.dispatch.batch import run_atomically
from consensus import commands
from consensus.apply import get_handler, volume_copy_tracking
from consensus.model.node import NodeStatus
from consensus.model.volume_copies import FoundCopy
from consensus.queries.volumes.copy_records import find_live_copy
from hivemind.cli.main import cli
from runtime.volumes.gateway import RESTORE_DUMP
from tests.api.conftest import Client, World
from tests.api.test_routes_volume_data import put_data
from tests.support.reach import find_reached


class Row(NamedTuple):
    """`undo` is a command of the command line, or empty if there is no way back but a backup."""

    operations: tuple[str, ...]
    keeps: str
    undo: str


ONE = "/volumes/{volume_name}"
RELEASE = "/helm/releases/{release_name}"
STACK = "/stacks/{stack_name}"
TABLE = (
    Row((f"PUT {ONE}/restore", f"POST {ONE}/rollback", "BindVolume"), "the replaced data, for 7 days", "volume undo"),
    Row((f"POST {ONE}/restore", "KeepForUndo", "RenewCopy"), "a snapshot or copy, or says why not", "volume undo"),
    Row(("POST /databases/{app_name}/restore", "RestoreDatabase"), "the replaced data, for 7 days", "database undo"),
    Row(("FinishMajorUpgrade",), "the data of the earlier version and its image, for 7 days", "database undo"),
    Row(
        ("DELETE /databases/{app_name}/upgrade", "AbortMajorUpgrade"),
        "the converted data, for 7 days",
        "volume kept restore",
    ),
    Row(
        (
            f"POST {STACK}/restores",
            f"POST {STACK}/rollback-data",
            f"POST {STACK}/clone",
            f"POST {STACK}/restores/undo",
            f"POST {STACK}/recover",
            "FinishSwap",
        ),
        "the replaced data, specs and secrets, for 7 days",
        "backup undo",
    ),
    Row((f"POST {ONE}/share", "ShareVolume"), "the volume's data, and the files that differ", "volume kept restore"),
    Row(("BindAdoptedVolumes",), "the replaced data, without an end", "volume undo"),
    Row(("ClaimAnonymousVolumes",), "all data: it replaces only the record of a copy that is not yet created", ""),
    Row(("EndDumpLoad",), "what a failed restore has left, while the old data comes back", "volume kept restore"),
    Row((f"PUT {ONE}/sync",), "a snapshot, or the files that a deploy replaces or removes", "volume undo"),
    Row((f"PUT {ONE}/file",), "the volume from before an upload that replaces a file", "volume undo"),
    Row((f"POST {ONE}/reset", "ResetVolume"), "the data on the absent node, without an end", "volume undo"),
    Row((f"POST {ONE}/undo", "UndoVolume"), "the data from before the undo", "volume undo"),
    Row(("POST /kept-copies/{copy_id}/restore", "RestoreKeptCopy"), "the replaced data, without an end", "volume undo"),
    Row((f"POST {ONE}/move", "FinishHandover"), "all data, on the new node, before the old copy goes", "volume move"),
    Row((f"POST {ONE}/promote", "FinishFailover"), "the former writer's data, without an end", "volume kept restore"),
    Row(
        ("DELETE /nodes/{node_id}", "POST /nodes/{node_id}/lock-out", "POST /nodes/{node_id}/leave", "RemoveNode"),
        "the data on the machine, which is listed as kept when it joins again",
        "volume kept restore",
    ),
    Row(("ExpireKeptCopy",), "the volume's present data; the end was stated by the order that kept the copy", ""),
    Row(("RecordUpdateSnapshot",), "the newest automatic snapshots, and all that users have made", "volume rollback"),
    Row(
        (f"DELETE {ONE}", "POST /volumes/delete", "DeleteVolume"),
        "backups, snapshots that users have made, and data on absent nodes: deleting the rest is the order",
        "volume backup-schedule restore",
    ),
    Row(("DELETE /kept-copies/{copy_id}", "DeleteKeptCopy"), "nothing: deleting this copy is the order", ""),
    Row(
        (
            f"DELETE {STACK}",
            "POST /manifests/delete",
            f"DELETE {RELEASE}",
            "DELETE /tenants/{tenant_id}",
            "DeleteTenant",
        ),
        "all volumes, unless the request names them or has `volumes`: then as the deletion of each",
        "volume backup-schedule restore",
    ),
    Row(
        (
            *(f"PUT {STACK}", f"PUT {STACK}/source", f"DELETE {STACK}/source", "POST /manifests"),
            *(f"POST {STACK}/{verb}" for verb in ("stop", "start", "restart", "revert", "undo", "prepare-run")),
            *(f"PATCH {STACK}/settings", f"POST {STACK}/sources", f"POST {ONE}/separations"),
            *(f"POST {STACK}/deploys/{{number}}/{verb}" for verb in ("cancel", "redeploy")),
            *("POST /helm/releases", f"PUT {RELEASE}", f"POST {RELEASE}/rollback", f"POST {RELEASE}/test"),
            *("POST /helm/repositories", "DELETE /helm/repositories/{repository_name}"),
        ),
        "all volumes: these change and delete other objects",
        "",
    ),
    Row(
        (
            *(f"DELETE {STACK}/previews/{{number}}", "POST /cicd/webhooks/{hook_id}"),
            *("RecordPullRequest", "EndPreview", "AdvancePreview"),
        ),
        "nothing: the volumes of a preview end with it",
        "",
    ),
    Row(("POST /batch",), "what each of its operations keeps", ""),
)
_PRIMITIVES = (
    *(
        volume_copy_tracking.retain_live_copy_as_former_data,
        volume_copy_tracking.discard,
        volume_copy_tracking._discard_kept_copy,
    ),
    *(volume_copy_tracking.start_new_lineage, volume_copy_tracking.keep_copy_for_undo),
)


def reaches(start: Any, packages: Any, targets: Any) -> bool:
    wanted = set(map(id, targets))
    return any(id(each) in wanted or each == "sync" for each in find_reached(start, packages))


def test_every_operation_that_deletes_or_replaces_data_is_in_the_table() -> None:
    kinds = {kind.__name__: kind for kind in commands.AnyCommand.__args__ if kind is not commands.Batch}
    destroying = [kind for kind in kinds.values() if reaches(get_handler(kind), "consensus.apply", _PRIMITIVES)]
    targets = (*destroying, run_atomically, RESTORE_DUMP)
    routes = {f"{route.method} {route.path}": route.handler for route in all_routes()}
    packages = (
        "api.routes",
        "api.restores",
        "api.formats",
        "api.specs",
        "api.stacks.release_changes",
        "api.stacks.source",
    )
    found = {kind.__name__ for kind in destroying}
    found |= {name for name, handler in routes.items() if reaches(handler, packages, targets)}
    listed = [operation for row in TABLE for operation in row.operations]
    assert {"DeleteVolume", f"PUT {ONE}/sync", f"POST {ONE}/rollback"} <= found
    assert found - set(listed) == set(), "keep what these replace, and enter them in TABLE"
    assert set(listed) - {*routes, *kinds} == set()
    assert len(listed) == len(set(listed))


@pytest.mark.parametrize("undo", sorted({row.undo for row in TABLE if row.undo}))
def test_each_undo_command_exists_in_the_cli(undo: str) -> None:
    command = cli
    for word in undo.split():
        command = command.get_command(click.Context(command), word)
        assert command is not None


@pytest.fixture
async def world() -> World:
    made = World()
    await made.found()
    await made.add_node("node-2")
    return made


class Volume:
    """The volume `v`, whose first data is in the copy `first` on node-2."""

    def __init__(self, world: World, admin: Client) -> None:
        self.world, self.admin, self._count = world, admin, 0

    async def fill(self, name: str = "v") -> str:
        """Restore a file, and return the engine's name of its copy."""
        self.name_next_copy()
        status, answer = await put_data(self.world, self.admin, f"/volumes/{name}/restore?node=node-2", b"data")
        assert status == 200, answer
        return self.world.volumes.engine_name

    def name_next_copy(self) -> None:
        self._count += 1
        self.world.volumes.engine_name = f"hivemind-v-{self._count:012x}"

    async def post(self, path: str, body: Any = None) -> Any:
        self.name_next_copy()
        status, answer = await self.admin.send("POST", path, body)
        assert status < 300, answer
        return answer

    async def set_status(self, expected: NodeStatus, status: NodeStatus) -> None:
        await self.world.propose(commands.SetNodeStatus("node-2", expected, status, "b1"))
        assert self.world.fsm.state.nodes["node-2"].status is status

    async def report_kept(self) -> None:
        """Do as the node, which looks for the copies that the cluster has not seen."""
        kept = [each for each in self.world.fsm.state.kept_copies.values() if not each.found]
        found = (FoundCopy(volume="v", namespace="default", engine_name=e.engine_name, reason=e.reason) for e in kept)
        await self.world.propose(commands.ReportCopies("node-2", found=tuple(found)))

    def find_copy(self) -> str:
        state = self.world.fsm.state
        return find_live_copy(state, "v", state.volumes["v"].node_id).engine_name


@pytest.fixture
async def volume(world: World, admin: Client) -> Volume:
    made = Volume(world, admin)
    await made.post("/volumes/create", {"name": "v"})
    await made.fill()
    return made


async def roll_back(volume: Volume) -> None:
    await volume.post("/volumes/v/snapshots", {"name": "monday"})
    await volume.post("/volumes/v/rollback", {"snapshot": "monday"})


async def restore_stored(volume: Volume) -> None:
    target = {"type": "directory", "path": "/backups"}
    await volume.post("/backup-schedules", {"name": "s", "volume": "v", "schedule": "@daily", "target": target})
    volume.world.volumes.backups["s"] = {"s-20250615T140000Z-1.tar.zst": b"old"}
    said = await volume.admin.get("/volumes/v/replacement?schedule=s")
    assert said["message"].startswith("The backup is from 2025-06-15 14:00 UTC, 67 minutes ago.")
    assert (said["loses_data"], said["is_kept"]) == (True, True)
    assert "volume undo v" in (await volume.post("/volumes/v/restore", {"schedule": "s"}))["message"]


async def reset(volume: Volume) -> None:
    await volume.set_status(NodeStatus.READY, NodeStatus.LOST)
    await volume.post("/volumes/v/reset")
    await volume.set_status(NodeStatus.LOST, NodeStatus.READY)
    await volume.fill()


@pytest.mark.parametrize("replace_data", [Volume.fill, roll_back, restore_stored, reset])
async def test_an_undo_restores_the_replaced_data_and_a_second_undo_reverses_it(
    volume: Volume, replace_data: Any
) -> None:
    first = volume.find_copy()
    assert (await volume.admin.send("POST", "/volumes/v/undo"))[0] == 409
    await replace_data(volume)
    second = volume.find_copy()
    assert second != first
    (kept,) = (await volume.admin.get("/kept-copies"))["kept_copies"]
    assert (kept["is_undo"], kept["expires_at"] is None) == (True, replace_data is reset)
    assert "The data from before" in (await volume.admin.get("/volumes/v/replacement?by=undo"))["message"]
    for expected in (first, second):
        await volume.report_kept()
        await volume.post("/volumes/v/undo")
        assert volume.find_copy() == expected
    assert not volume.world.fsm.state.discarded_copies


async def test_the_node_reverts_a_partial_copy_once_and_only_for_an_accepted_request(volume: Volume) -> None:
    admin, undone, live = volume.admin, volume.world.volumes.undone, volume.find_copy()
    await volume.world.propose(
        commands.KeepForUndo(volume="v", node_id="node-2", source=live, engine_name="few", cause="x", is_partial=True)
    )
    (kept,) = (await admin.get("/kept-copies"))["kept_copies"]
    assert (kept["is_undo"], kept["is_partial"]) == (True, True)
    assert "all others stay" in (await admin.get(f"/volumes/v/replacement?by=undo&kept_copy={kept['id']}"))["message"]
    batch = {"atomic": True, "operations": [{"method": "POST", "path": "/volumes/v/undo"}]}
    status, error = await admin.send("POST", "/batch", batch)
    assert (status, "cannot be part of an atomic batch" in str(error)) == (400, True)
    other = (await admin.request("GET", "/nodes/node-1"))[2]["ETag"]
    assert (await admin.request("POST", "/volumes/v/undo", **{"If-Match": other}))[0] == 412
    assert (await admin.send("POST", f"/kept-copies/{kept['id']}/restore"))[0] == 409
    assert undone == []
    for _ in range(2):
        assert (await admin.request("POST", "/volumes/v/undo", **{"Idempotency-Key": "k"}))[0] == 200
    assert (undone, volume.find_copy(), dict(volume.world.fsm.state.kept_copies)) == ([("node-2", "few")], live, {})
