"""Tests backup schedules with a dump over the API: who may use them, and what is restored where."""

from typing import Any

import pytest

from consensus import commands
from consensus.model.backup import DumpApproval
from tests.consensus.making import facts

S3 = {"type": "s3", "bucket": "backups", "access_key_id": "id", "secret_access_key": "secret"}
BODY = {"name": "shop/s", "volume": "v", "schedule": "@daily", "target": S3, "dump": {"preset": "postgres"}}
APP = {"name": "db", "namespace": "shop", "image": "db", "volumes": [{"name": "v", "mount_path": "/data"}]}
DUMP = "v-20260101T030000Z-1.postgres.dump.zst"
USES = [
    ("POST", "/backup-schedules", {**BODY, "name": "shop/new"}),
    ("PUT", "/backup-schedules/s", {**BODY, "name": "s", "suspended": True}),
    ("POST", "/backup-schedules/s/run", None),
    ("POST", "/volumes/v/restore", {"schedule": "s"}),
    ("POST", "/volumes/v/restore", {"schedule": "s", "backup": DUMP}),
    ("GET", f"/backup-schedules/s/backups/{DUMP}", None),
    ("PUT", "/backup-schedules/s", {**BODY, "name": "s", "dump": None}),
]


class Shop:
    world: Any
    admin: Any
    member: Any

    async def do(self, method: str, path: str, body: Any = None) -> Any:
        status, data = await self.admin.send(method, path, body)
        assert status < 300, data
        return data

    async def prepare(self, permissions: list[str], **settings: Any) -> None:
        pairs = [each.split(":") for each in permissions]
        scoped = [{"resource": resource, "verb": verb, "scope": "namespace/shop"} for resource, verb in pairs]
        await self.do("POST", "/roles", {"name": "shop", "permissions": scoped})
        await self.world.propose(commands.UpdateUser(user_id="vera", role="shop"))
        self.member = self.make_client(self.world, await self.world.login("vera"))
        await self.do("POST", "/volumes/create", {"name": "shop/v", "node": "node-1"})
        await self.do("POST", "/deploy", APP | settings)
        await self.do("POST", "/backup-schedules", BODY)
        self.world.volumes.backups["shop/s"] = {DUMP: b"rows"}

    async def try_all(self) -> list[int]:
        client = self.world.app.test_client()
        return [
            (await client.open(f"/api{path}", method=method, json=body, headers=self.member.headers)).status_code
            for method, path, body in USES
        ]

    def approval(self) -> DumpApproval | None:
        return self.world.fsm.state.backup_schedules["shop/s"].spec.approval


@pytest.fixture
async def shop(make_world: Any, make_client: Any) -> Shop:
    made = Shop()
    made.world, made.make_client = make_world(), make_client
    await made.world.found()
    made.admin = make_client(made.world, await made.world.login())
    return made


@pytest.mark.parametrize(
    ("permissions", "settings", "allowed"),
    [
        (["volumes:*", "containers:exec"], {}, True),
        (["volumes:*", "apps:*"], {}, False),
        (["*:*"], {"privileged": True}, False),
        (["*:*"], {"privileged": True, "labels": {"hivemind.delegated": "true"}}, True),
    ],
)
async def test_every_use_of_a_dump_needs_the_exec_permission(
    shop: Shop, permissions: list[str], settings: dict[str, Any], allowed: bool
) -> None:
    await shop.prepare(permissions, **settings)
    assert await shop.try_all() == ([201, 200, 201, 200, 200, 200, 200] if allowed else [403] * len(USES))
    assert shop.world.volumes.loaded == [("node-1", "db", DUMP)] * 2 * allowed


async def test_dump_commands_get_more_privileges_only_after_approval(shop: Shop) -> None:
    await shop.prepare(["*:*"])
    own = {**BODY, "name": "s", "dump": {"app": "db", "command": "id", "restore_command": "id"}}
    assert (await shop.member.send("PUT", "/backup-schedules/s", own))[0] == 200
    await shop.do("DELETE", "/apps/db")
    await shop.do("PUT", "/backup-schedules/s", {**own, "suspended": True})
    await shop.do("POST", "/deploy", {**APP, "binds": [{"host_path": "/etc", "mount_path": "/host"}]})
    await shop.do("PUT", "/backup-schedules/s", own)
    assert shop.approval() == DumpApproval(confined=True)
    assert (await shop.member.send("PUT", "/backup-schedules/s", {**own, "approve": True}))[0] == 403
    await shop.do("PUT", "/backup-schedules/s", {**own, "approve": True})
    assert shop.approval() == DumpApproval(powers=["binds /etc rw"])


@pytest.mark.parametrize(
    ("dump", "field"),
    [
        ({}, "dump.command"),
        ({"command": "dump"}, "dump.restore_command"),
        ({"preset": "redis", "command": "dump"}, "dump.command"),
        ({"command": "a\0", "restore_command": "b"}, "dump.command"),
        ({"preset": "oracle"}, "dump.preset"),
        ({"preset": "redis", "app": "web"}, "dump.app"),
    ],
)
async def test_an_invalid_dump_is_reported(shop: Shop, dump: dict[str, Any], field: str) -> None:
    await shop.prepare(["*:*"])
    status, error = await shop.admin.send("PUT", "/backup-schedules/s", {**BODY, "name": "s", "dump": dump})
    assert (status, field in error["message"]) == (400, True), error


async def test_a_dump_is_restored_in_the_app_of_the_chosen_volume(shop: Shop) -> None:
    await shop.prepare(["*:*"])
    shown = await shop.do("GET", "/backup-schedules/s")
    assert (shown["contents"], shown["spec"]["dump"]) == ("postgres", {"app": "db", "preset": "postgres"})
    await shop.do("POST", "/volumes/create", {"name": "shop/trial", "node": "node-1"})
    status, error = await shop.admin.send("POST", "/volumes/trial/restore", {"schedule": "s"})
    assert (status, "loaded by a running app" in error["message"]) == (409, True)
    await shop.do("POST", "/deploy", {**APP, "name": "trial", "volumes": [{"name": "trial", "mount_path": "/data"}]})
    await shop.do("POST", "/volumes/trial/restore", {"schedule": "s"})
    assert (shop.world.volumes.loaded, shop.world.volumes.held) == ([("node-1", "trial", DUMP)], {})

    await shop.do("PUT", "/backup-schedules/s", {**BODY, "name": "s", "dump": None})
    status, error = await shop.admin.send("POST", "/volumes/v/restore", {"schedule": "s", "backup": DUMP})
    assert (status, "is a dump" in error["message"]) == (409, True)


async def test_an_older_backup_is_not_the_default_while_the_newest_is_on_another_node(shop: Shop) -> None:
    await shop.prepare(["*:*"])
    await shop.do("PUT", "/backup-schedules/s", {**BODY, "name": "s", "target": {"type": "directory", "path": "/b"}})
    newest = "v-20260202T030000Z-2.postgres.dump.zst"
    await shop.world.propose(commands.AddNode("other", facts(9)))
    await shop.world.propose(commands.StartNode("other", boot_id="b", facts=facts(9)))
    await shop.do("DELETE", "/apps/db")
    await shop.world.propose(commands.BindVolume("shop/v", "node-1", "other", "there"))
    await shop.world.propose(commands.TriggerBackup("shop/s"))
    await shop.world.propose(commands.EndBackup(name="shop/s", number=1, stored=newest))
    await shop.world.propose(commands.BindVolume("shop/v", "other", "node-1", "back"))
    await shop.do("POST", "/deploy", APP)
    status, error = await shop.admin.send("POST", "/volumes/v/restore", {"schedule": "s"})
    assert (status, f"{newest}, is in the directory of node other" in error["message"]) == (409, True), error
    await shop.do("POST", "/volumes/v/restore", {"schedule": "s", "backup": DUMP})
    shop.world.volumes.backups["shop/s"] = {newest: b"rows"}
    await shop.do("POST", "/volumes/v/restore", {"schedule": "s"})
