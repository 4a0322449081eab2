"""Tests which requests keep the running digest after a tag has moved, and which deploy the new digest."""

from typing import Any

import pytest

from api.deps import ImageUnresolved
from api.stacks.catalog.image_upgrade import CACHE_S
from consensus.apply.rollout import MAX_HISTORY_REVISIONS
from consensus.commands import AdvanceDeployment, DeployNewImages, RecordImageCheck
from consensus.model.deployment import DeploymentAction
from consensus.model.image import ImageFound
from consensus.model.image_update import NewImage
from tests.api.test_routes_catalog import BOOK, Shop
from tests.support.templates import make_coolify

OLD, NEW, NEWEST = (f"sha256:{digit * 64}" for digit in "123")
WEB = "/apps/web?namespace=book"
FILE = """services:
  web:
    image: app
    restart: always
    pull_policy: POLICY
    environment: ["A=${A:-1}", B=1]
    expose: [80]
    x-hivemind:
      routes: [{domain: book.test, port: 80, timeout: 10s}]
  worker:
    image: app
    restart: always
"""
POLICIES = pytest.mark.parametrize("policy", ["missing", "always"])


class Site(Shop):
    """The stack `book` at the digest OLD, whose tag has moved to NEW."""

    async def open(self, policy: str = "missing", *, is_template: bool, first: Any = OLD, file: str = FILE) -> Site:
        self.file = file.replace("POLICY", policy)
        await self.start({}, nodes=1)
        self.push(first)
        await (self.reinstall() if is_template else self.deploy(self.file))
        self.push(NEW)
        return self

    def push(self, digest: Any) -> None:
        self.world.registry.images["app"] = digest
        self.world.registry.asked.clear()

    @property
    def digests(self) -> set[str]:
        return {app.spec.image_digest for app in self.world.fsm.state.apps.values()}

    async def reinstall(self, **values: str) -> Any:
        return await self.install(template=None, template_files={"book.yaml": self.file}, values=values)

    async def deploy(self, file: str, **options: Any) -> Any:
        read = await self.send("POST", "/stacks/book/compose", {"file": file})
        return await self.send("PUT", "/stacks/book", {"compose": read["compose"], **options})

    async def change(self, old: str, new: str, **options: Any) -> Any:
        assert old in self.file
        return await self.deploy(self.file.replace(old, new), **options)

    async def put(self, path: str = WEB, method: str = "PUT", **changes: Any) -> Any:
        """Send the spec without its digest, as `app deploy --file` does."""
        spec = (await self.send("GET", "/apps/web/history?namespace=book"))["revisions"][0]["spec"]
        return await self.send(method, path, spec | {"image_digest": "", "image_architectures": []} | changes)

    async def upgrade(self, **body: Any) -> Any:
        return await self.send("POST", "/catalog/upgrade", {"name": "book"} | body)

    async def list_new(self, query: str = "?refresh=true") -> Any:
        [stack] = (await self.send("GET", f"/catalog/installed{query}"))["stacks"]
        return stack["new_images"] and {(each["new_digest"], each["was_rolled_back"]) for each in stack["new_images"]}

    async def try_and_roll_back(self, how: str) -> None:
        read = await self.send("POST", "/stacks/book/compose", {"file": self.file})
        _, answer = await self.admin.send("PUT", "/stacks/book", {"compose": read["compose"], "pull": True})
        assert [each["change"] for each in answer["objects"]] == ["update"] * 2
        for each in answer["objects"]:
            for move in ROLLBACKS[how]:
                row = self.world.fsm.state.deployments[each["deployment_id"]]
                await self.world.do(AdvanceDeployment(row.id, row.version, move))
        for name in ("web", "worker") if how == "app" else ():
            await self.send("POST", f"/apps/{name}/rollback?namespace=book")
        if how == "stack":
            await self.send("POST", "/stacks/book/revert")
        assert self.digests == {OLD}


ROLLBACKS = {
    "failure": (DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK),
    "late failure": (DeploymentAction.PROMOTE, DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK),
    "app": (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE),
    "stack": (DeploymentAction.PROMOTE, DeploymentAction.COMPLETE),
}
IMPLICIT = {
    "same file": lambda site: site.deploy(site.file),
    "setting": lambda site: site.change("B=1", "B=2"),
    "new service": lambda site: site.deploy(f"{site.file}  cron: {{image: app}}"),
    "put": lambda site: site.put(env={"B": "3"}),
    "deploy": lambda site: site.put("/deploy?update=true", "POST", env={"B": "4"}),
    "restart": lambda site: site.send("POST", "/restart?namespace=book", {"name": "web"}),
    "renamed service": lambda site: site.change("worker:", "helper:", prune=True),
}


@POLICIES
@pytest.mark.parametrize("first", [OLD, ImageUnresolved("down")], ids=["pinned", "unpinned"])
async def test_no_change_of_settings_upgrades_a_catalog_app(policy: str, first: Any) -> None:
    site = await Site().open(policy, is_template=True, first=first)
    before = site.digests
    await site.reinstall(A="2")
    for name, change in IMPLICIT.items():
        # A new service has no image to keep if the running digest is unknown.
        if first == OLD or "service" not in name:
            await change(site)
            assert (site.digests, site.world.registry.asked) == (before, []), name
    await site.upgrade()
    assert site.digests == {NEW}


@POLICIES
@pytest.mark.parametrize("how", ROLLBACKS)
async def test_a_rolled_back_digest_is_not_retried_implicitly(policy: str, how: str) -> None:
    site = await Site().open(policy, is_template=False)
    await site.try_and_roll_back(how)
    for name, change in IMPLICIT.items():
        await change(site)
        assert site.digests == {OLD}, name
    assert "web keeps its running image" in str((await site.put(image_updates={"mode": "auto"}))["warnings"])
    await site.world.do(
        RecordImageCheck("book/web", (NewImage(image="app", replaces=OLD, found=ImageFound(NEW, [])),), "")
    )
    await site.world.propose(DeployNewImages("book/web"))
    assert not site.world.fsm.state.apps["book/web"].rollout
    site.push(NEWEST)
    await site.change("B=1", "B=5", prune=True)
    assert site.digests == {NEWEST}


@pytest.mark.slow
async def test_a_rollback_is_remembered_beyond_the_history_until_a_retry_or_deletion() -> None:
    site = await Site().open(is_template=False)
    await site.try_and_roll_back("app")
    for number in range(MAX_HISTORY_REVISIONS + 2):
        await site.put(env={"B": str(number)})
    assert site.digests == {OLD}
    assert "web retries app" in str((await site.put(f"{WEB}&pull=true"))["warnings"])
    assert (site.digests, list(site.world.fsm.state.image_rollbacks)) == ({OLD, NEW}, ["book/worker"])
    await site.send("DELETE", "/stacks/book")
    assert not site.world.fsm.state.image_rollbacks


@POLICIES
async def test_a_route_only_change_does_not_query_the_registry(policy: str) -> None:
    site = await Site().open(policy, is_template=False)
    route = "    x-hivemind:\n      routes: [{domain: book.test, port: 80, timeout: 10s}]\n"
    labels = "    labels: [traefik.enable=true, 'traefik.http.routers.a.rule=Host(`c.test`)']\n"
    for old, new in (("10s", "20s"), ("book.test", "b.test"), (route, labels), (route, ""), ("port: 80", "port: 81")):
        routes = site.world.fsm.state.apps["book/web"].spec.routes
        await site.change(old, new)
        assert site.world.fsm.state.apps["book/web"].spec.routes != routes
        assert (site.digests, site.world.registry.asked) == ({OLD}, []), new
    await site.put(routes=[])
    assert (site.digests, site.world.registry.asked) == ({OLD}, [])
    await site.change("10s", "30s", pull=True)
    assert site.digests == {NEW}


async def test_a_hook_with_the_tag_of_its_app_gets_the_kept_digest() -> None:
    site = await Site().open(is_template=True)
    strategy = {"type": "rolling-update", "hooks": {"pre": {"command": "migrate", "image": "app"}}}
    await site.put(update_strategy=strategy, image_digest=OLD)
    await site.send("POST", "/deployments?namespace=book", {"app_name": "web", "environment": {"B": "2"}})
    assert [row.strategy.hooks.pre.image_digest for row in site.world.fsm.state.deployments.values()] == [OLD] * 2


async def test_an_upgrade_deploys_the_planned_images_and_retries_only_on_request() -> None:
    site = await Site().open(is_template=True)
    plan = await site.upgrade(dry_run=True)
    assert (await site.list_new(), site.digests) == ({(NEW, False)}, {OLD})
    for pushed, words in ((NEWEST, "changed since the plan"), (ImageUnresolved("down"), "cannot check app")):
        site.push(pushed)
        status, error = await site.admin.send(
            "POST", "/catalog/upgrade", {"name": "book", "revision": plan["revision"]}
        )
        assert (status, words in error["message"]) == (409, True)
    assert await site.list_new() is None
    site.push(NEW)
    await site.upgrade(revision=plan["revision"])
    assert (await site.list_new(""), site.digests) == ([], {NEW})
    await site.send("POST", "/stacks/book/revert")
    assert "--retry" in (await site.upgrade())["warnings"][0]
    assert (await site.list_new(), site.digests) == ({(NEW, True)}, {OLD})
    await site.upgrade(retry=True)
    assert site.digests == {NEW}


async def test_an_upgrade_changes_nothing_but_digests() -> None:
    site = await Site().start(make_coolify())
    site.world.registry.images["postgres:18"] = OLD
    await site.install(**BOOK)
    site.world.registry.images["postgres:18"] = NEW
    await site.send("POST", "/apps/web/stop?namespace=book")
    before = site.world.fsm.state
    await site.upgrade()
    after = site.world.fsm.state
    assert (site.digests, after.secrets, after.stopped_apps) == ({NEW}, before.secrets, before.stopped_apps)
    for name, app in after.apps.items():
        assert repr(app.spec) == repr(before.apps[name].spec).replace(OLD, NEW)


async def test_an_image_that_is_in_no_registry_does_not_block_an_upgrade() -> None:
    site = await Site().open(is_template=True, file=f"{FILE}  cron: {{image: local}}")
    site.world.registry.images["local"] = ImageUnresolved("unknown")
    assert "cannot check local" in (await site.upgrade())["warnings"][0]
    assert site.digests == {NEW, ""}


async def test_lists_share_a_lookup_until_it_expires() -> None:
    site = await Site().open(is_template=True)
    await site.list_new("")
    site.push(NEWEST)
    assert (await site.list_new(""), site.world.registry.asked) == ({(NEW, False)}, [])
    site.world.clock.now_s += CACHE_S
    site.admin = type(site.admin)(site.world, await site.world.login())
    assert await site.list_new("") == {(NEWEST, False)}


async def test_only_a_stack_from_a_template_is_upgraded() -> None:
    site = await Site().open(is_template=False)
    for name, expected in (("book", 409), ("none", 404), ("No!", 400)):
        status, error = await site.admin.send("POST", "/catalog/upgrade", {"name": name})
        assert (status, error["message"][:5]) == (expected, "name:")


@POLICIES
async def test_a_scheduled_service_has_the_digest_of_its_stack(policy: str) -> None:
    file = FILE + "  bill: {image: app, pull_policy: POLICY, x-hivemind: {schedule: '@daily'}}\n"
    site = await Site().open(policy, is_template=False, file=file)
    assert [job.spec.image_digest for job in site.world.fsm.state.jobs.values()] == [OLD]
    await site.change("B=1", "B=2")
    assert [job.spec.image_digest for job in site.world.fsm.state.jobs.values()] == [NEW]


@pytest.mark.parametrize(("edit", "pull", "digest"), [("B=1", False, OLD), ("B=2", False, NEW), ("B=1", True, NEW)])
async def test_a_one_off_container_uses_the_digest_that_a_deploy_would_run(edit: str, pull: bool, digest: str) -> None:
    site = await Site().open(is_template=False)
    read = await site.send("POST", "/stacks/book/compose", {"file": site.file.replace("B=1", edit)})
    body = {"compose": read["compose"], "service": "web", "pull": pull}
    assert (await site.send("POST", "/stacks/book/prepare-run", body))["spec"]["image_digest"] == digest
    assert (site.digests, len(site.world.fsm.state.deployments)) == ({OLD}, 0)
