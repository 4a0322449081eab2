"""Tests what a recovery point contains, which one a restore uses, and who may read it."""

import pytest

from consensus.model.clone import Clone
from consensus.model.stack_backup_contents import StackContents
from consensus.store.tables import TABLES
from hivemind.backups.restore_test_run import RestoreTestRun
from tests.api.conftest import Client
from tests.api.populated_world import PopulatedWorld
from tests.api.test_scopes import scoped

SAVED = {
    **{name: name for name in ("apps", "jobs", "volumes", "secrets", "certificates", "services", "databases")},
    "config_files": "configs",
    "cluster_images": "images",
    "pipelines": "omitted",
    "stack_backups": "backup_settings",
}
HISTORY = {"tasks", "runs", "deployments", "pipeline_runs", "kept_copies", "previews", "clones"}


def test_each_namespaced_table_is_backed_up_or_classified_as_history():
    tables = {name for name, table in TABLES.items() if table.namespace is not None}
    assert tables - HISTORY == SAVED.keys(), "add it to StackContents, or to HISTORY"
    assert set(SAVED.values()) <= set(StackContents.__struct_fields__)


@pytest.mark.slow
async def test_a_tenant_lists_tests_and_restores_only_its_own_recovery_points():
    world = await PopulatedWorld.create()
    async with world.cleanup:
        await world.add_backups()
        await world.send("POST", "/tenants/demo/namespaces", {"namespace": "shop"})
        await world.send("POST", "/tenants/demo/members", {"username": "vera", "role": "operator"})
        member, path = Client(world, await world.login("vera")), "/stacks/shop/restores"
        status, error = await member.send("POST", path, {})
        assert (status, "another owner" in error["message"]) == (403, True)
        # Vera may also view the whole cluster.
        local = await scoped(world, ("*", "*", "namespace/shop"))
        assert (await local.get("/backups/points"))["points"] == []
        assert len((await member.get("/backups/points"))["points"]) == 1
        for action in ("pin", "unpin"):
            assert (await local.send("POST", f"/backups/stacks/shop/points/{world.values['point']}/{action}"))[0] == 404
        test = RestoreTestRun(
            world.app.dispatcher.services, None, None, None, Clone(namespace="test", source="shop", is_test=True)
        )
        result = await test.run(world.values["point"], None)
        assert (result.status, result.point, "another owner" in result.message) == ("skipped", "", True)
        location = {"target": {"type": "directory", "path": world.values["repository"]}, "passphrase": "any"}
        status, error = await member.send("POST", path, {"repository": location})
        assert (status, "nodes:update" in error["message"]) == (403, True)
        await world.add_backups()
        (own,) = (await local.get("/backups/points"))["points"]
        for action in ("pin", "unpin"):
            assert (await member.send("POST", f"/backups/stacks/shop/points/{own['id']}/{action}"))[0] == 200
        assert (await member.send("POST", path, {}))[0] == 200
        assert (await member.send("POST", f"{path}/undo", {}))[1]["status"] == "cancelled"
