"""Tests the leader's steps in a restore, with the API and the orchestrator. The tests send the nodes' reports."""

import pytest
import trio
from msgspec.structs import replace

from api.http.errors import to_api_error
from api.restores.contents import collect_namespace_contents
from api.restores.request_identity import make_author_call
from api.restores.submission import admit_and_commit_restore, make_restore
from consensus import commands
from consensus.model.alert import AlertKind
from consensus.model.ownership import Person
from consensus.model.restore import PathRestore, Restore, RestoreSource, VolumeRestore
from consensus.model.stack_deploy import DeployAuthor
from consensus.model.user import Role
from consensus.model.volume_copies import CopyName
from consensus.queries.apps.image_updates import list_rolled_back_digests
from consensus.queries.backups.restores import find_newest_restore
from consensus.queries.security.version_authors import find_author_permission_level
from hivemind.cli.commands.stacks.deploys import _merge_runs_and_deploys
from hivemind.orchestrator.stacks.restores import CLOSED_LIMIT_S
from hivemind.stack_drivers.restores import RestoreDriver
from runtime.proxy.route_targets import build_app_targets
from tests.api.test_routes_helm import install_release
from tests.hivemind.certificates.making import make_certificate
from tests.sim.deploys.world import STACK, open_world, route, service

pytestmark = pytest.mark.slow
SOURCE = RestoreSource(stack=STACK)
ROWS = {"volumes": {"rows": {}}}
MOUNT = {"type": "volume", "source": "rows", "target": "/data"}
DUMP = VolumeRestore(name="rows", source="dump", app="db")


class Restores:
    def __init__(self, world):
        self.world, self.services = world, world.api.app.dispatcher.services
        self.closed_at_sync = []
        driver = RestoreDriver("", self.services, world.api.proposer, world.raft, None, self.sync_proxies)
        world.nursery.start_soon(driver.run)

    async def sync_proxies(self):
        self.closed_at_sync.append((self.row.closes_domains, self.row.status))

    @property
    def row(self):
        return find_newest_restore(self.world.fsm.state, STACK)

    def save(self):
        return collect_namespace_contents(self.services.deps, self.world.fsm.state, STACK)

    async def begin(self, contents, *volumes, user="ada", source=SOURCE, paths=()):
        """Return the error, or None."""
        author = DeployAuthor(person=Person(user_id=user), username=user, rights="nodes")
        call = make_author_call(self.services, Restore(stack=STACK, source=SOURCE, author=author))
        try:
            row = make_restore(call, kind="restore", source=source, contents=contents, volumes=volumes, warnings=())
            await admit_and_commit_restore(call, replace(row, paths=paths))
        except Exception as error:
            return to_api_error(error)
        return None

    async def wait(self, condition):
        with trio.move_on_after(3600):
            await self.world.fsm.watch.wait_until(condition)
        assert condition(), (self.row.status, self.row.message)

    async def reach(self, status):
        await self.wait(lambda: self.row.status == status)

    async def fetch(self):
        await self.wait(lambda: all(each.node_id for each in self.row.volumes))
        for each in self.row.volumes:
            await self.world.propose(commands.BeginFetch(self.row.id, each.name, 1, f"{each.name}{self.row.number}"))
            await self.report(each.name, is_fetched=True)

    async def report(self, volume, **fields):
        await self.world.propose(commands.ReportFetch(self.row.id, volume, f"{volume}{self.row.number}", **fields))


def with_database(version):
    return {"web": service(version), "db": service(version, volumes=[MOUNT])}


async def test_a_restore_is_admitted_like_a_deploy(clock, world):
    restores, operator = Restores(world), await world.add_user("olga", Role.OPERATOR)
    await world.add_user("vera", Role.VIEWER)
    await operator.send("POST", "/security/secrets/create", {"name": "hers", "namespace": STACK, "value": "1"})
    await world.deploy({"web": service(1), "agent": service(1, privileged=True)})
    privileged = restores.save()
    await world.deploy(with_database(2), compose=ROWS)
    await operator.send("DELETE", "/security/secrets/hers?namespace=shop")
    assert (await restores.begin(restores.save(), user="vera")).status == 403
    error = await restores.begin(privileged, user="olga")
    assert (error.status, "privileged" in error.message) == (403, True)
    elsewhere = replace(privileged, apps={"web": replace(privileged.apps["web"], namespace="other")})
    assert "not an object of namespace" in (await restores.begin(elsewhere)).message
    assert restores.row is None

    tasks = world.fsm.state.tasks
    assert await restores.begin(restores.save(), VolumeRestore(name="rows"), user="olga") is None
    await world.propose(commands.DeleteUser("olga"))
    await restores.fetch()
    await restores.reach("failed")
    assert "no longer valid" in restores.row.message
    assert world.fsm.state.tasks == tasks

    assert await restores.begin(privileged) is None
    await restores.reach("succeeded")
    assert find_author_permission_level(world.fsm.state, world.fsm.state.secrets["shop/hers"]) == "cluster"


@pytest.mark.parametrize("start_s", [30, 400])
async def test_the_domain_leaves_maintenance_when_all_services_start_or_the_wait_times_out(clock, world, start_s):
    restores = Restores(world)
    await world.deploy({"web": service(1, **route()), "search": service(1, f"slow-{start_s}")})
    await restores.begin(restores.save())
    await restores.reach("starting")
    began_s = trio.current_time()
    await restores.wait(lambda: not build_app_targets(world.fsm.state, world.app("web"))[0].page.maintenance)
    assert trio.current_time() - began_s == pytest.approx(min(start_s, CLOSED_LIMIT_S), abs=10)
    await restores.reach("succeeded")
    assert restores.closed_at_sync == [(False, "starting")], "the proxies open the domain before the restore ends"


async def test_a_deploy_in_progress_does_not_continue_on_the_restored_data(clock, world):
    restores = Restores(world)
    await world.deploy({"web": service(1)})
    saved = restores.save()
    await world.deploy({"web": service(2)})
    await world.submit({"web": service(3, "slow-100")})
    await trio.sleep(2)
    assert await restores.begin(saved) is None
    await restores.reach("succeeded")
    await trio.sleep(1000)
    assert (world.serving(), world.history[-1].message) == ({"web": {"1"}}, "superseded by restore 1")
    assert (await world.deploy({"web": service(4)}))["status"] == "succeeded"


@pytest.mark.parametrize("later_versions", [0, 1, 12])
async def test_each_secret_mount_is_restored_with_its_own_version(clock, world, later_versions):
    async def send(method, path, body=None):
        status, response = await world.admin.send(method, f"{path}?namespace={STACK}", body)
        assert status < 300, response

    restores = Restores(world)
    await send("POST", "/security/secrets/create", {"name": "key", "value": "first"})
    await send("PUT", "/security/secrets/key", {"value": "second"})
    mounts = [{"name": "key", "env": "OLD", "version": 1}, {"name": "key", "env": "NEW"}]
    await send("POST", "/deploy", {"name": "web", "image": "good", "secrets": mounts})
    saved = restores.save()
    await send("DELETE", "/apps/web")
    await trio.sleep(30)
    for number in range(later_versions):
        await send("PUT", "/security/secrets/key", {"value": f"later {number}"})
    assert await restores.begin(saved) is None
    await restores.reach("succeeded")
    old, new = world.app("web").spec.secrets
    key = restores.save().secrets["key"]
    assert (key.get_version_value(old.version), key.get_version_value(new.pinned), new.version) == (
        b"first",
        b"second",
        None,
    )


@pytest.mark.parametrize("had_data", [True, False])
async def test_no_service_runs_on_a_dump_that_did_not_load(clock, world, had_data):
    restores = Restores(world)
    await world.deploy(with_database(1), compose=ROWS)
    saved = restores.save()
    await world.deploy(with_database(2), compose=ROWS)
    (live,) = world.fsm.state.live_copies.values()
    if had_data:
        await world.propose(commands.ReportCopies(live.node_id, present=(CopyName(live.volume, live.engine_name),)))
    await restores.begin(saved, DUMP)
    await restores.fetch()
    await restores.reach("loading")
    await trio.sleep(60)
    assert world.serving() == {"db": {"1"}}
    deploy = {"compose": {"services": with_database(3), **ROWS}, "atomic": True}
    assert (await world.admin.send("PUT", f"/stacks/{STACK}", deploy))[0] == 409

    await restores.report("rows", problem="syntax error")
    await trio.sleep(60)
    if had_data:
        assert (restores.row.kind, world.serving()) == ("undo", {"web": {"2"}, "db": {"2"}})
        assert world.fsm.state.live_copies[live.id].engine_name == live.engine_name
        return
    assert (restores.row.status, world.serving()) == ("failed", {})
    (alert,) = world.fsm.state.list_alerts(AlertKind.RESTORE_FAILED)
    assert "syntax error" in alert.message
    await restores.begin(saved, DUMP)
    await trio.sleep(60)
    assert not world.serving()
    await restores.fetch()
    await restores.reach("loading")
    await restores.report("rows", is_loaded=True)
    await restores.reach("succeeded")
    assert world.serving() == {"web": {"1"}, "db": {"1"}}
    assert not world.fsm.state.list_alerts(AlertKind.RESTORE_FAILED)


async def test_a_dump_is_loaded_after_the_host_paths(clock, world):
    restores = Restores(world)
    await world.deploy(with_database(1), compose=ROWS)
    (live,) = world.fsm.state.live_copies.values()
    paths = (PathRestore(path="/srv/media", node_id=live.node_id, token="media"),)
    assert await restores.begin(restores.save(), DUMP, paths=paths) is None
    (path,) = restores.row.paths
    await world.propose(commands.ReportHostPath(restores.row.id, path.token))
    await restores.fetch()
    await restores.reach("loading")
    await trio.sleep(60)
    assert not world.serving()
    await world.propose(commands.ReportHostPath(restores.row.id, path.token, is_applied=True))
    await trio.sleep(60)
    assert world.serving() == {"db": {"1"}}
    await restores.report("rows", is_loaded=True)
    await restores.reach("succeeded")


async def test_a_cancellation_says_if_the_data_was_replaced(clock, world):
    restores = Restores(world)
    await world.deploy(with_database(1), compose=ROWS)
    await restores.begin(restores.save(), DUMP)
    await restores.fetch()
    await restores.reach("loading")
    _, answer = await world.admin.send("POST", f"/stacks/{STACK}/restores/undo", {})
    assert "after it had replaced the data, which cannot be undone: volume rows had no data" in answer["message"]


async def test_a_late_report_does_not_touch_restored_data(clock, world):
    """A node that restarts with an outdated state repeats its work."""
    restores = Restores(world)
    await world.deploy({"db": service(1, "slow-60", volumes=[MOUNT])}, compose=ROWS)
    await restores.begin(restores.save(), VolumeRestore(name="rows"))
    await restores.fetch()
    await restores.reach("starting")
    await world.api.proposer.propose(commands.BeginFetch(restores.row.id, "rows", 2, "again"))
    await restores.report("rows", problem="too late")
    await restores.reach("succeeded")
    assert [each.engine_name for each in world.fsm.state.live_copies.values()] == ["rows1"]
    assert not world.fsm.state.discarded_copies


async def test_the_volumes_of_a_deleted_stack_are_restored_where_its_apps_can_run(clock):
    async with open_world(nodes=3) as world:
        restores, last = Restores(world), max(world.nodes)
        files = MOUNT | {"source": "files", "target": "/files"}
        pinned = {"placement": {"constraints": [f"node.id=={last}"]}}
        services = {"writer": service(1, volumes=[MOUNT, files], deploy=pinned)}
        compose = {"volumes": {"rows": {}, "files": {}}}
        await world.deploy(services, compose=compose)
        await world.deploy(services | {"reader": service(1, volumes=[files])}, compose=compose)
        own = [{"name": "shard", "mount_path": "/data", "per_replica": True}]
        shards = {"name": "shop/shards", "image": "good", "replicas": 3, "volumes": own}
        assert (await world.admin.send("POST", "/deploy", shards))[0] == 201
        await restores.wait(lambda: len(world.fsm.state.volumes) == 5)
        saved = restores.save()
        for name in list(world.fsm.state.apps):
            await world.propose(commands.DeleteApp(name))
        await restores.wait(lambda: not world.fsm.state.tasks)
        for name in list(world.fsm.state.volumes):
            await world.propose(commands.DeleteVolume(name))

        assert await restores.begin(saved, *(VolumeRestore(name=name) for name in saved.volumes)) is None
        await restores.fetch()
        await restores.reach("succeeded")
        files_at, rows_at, *shards_at = (each.node_id for each in restores.row.volumes)
        assert (files_at, rows_at, len(set(shards_at))) == (last, last, 3)


async def test_the_current_deploy_follows_restores_and_their_undo(clock, world):
    async def list_current():
        await restores.reach("succeeded")
        await trio.sleep(1)
        deploys = (await world.admin.get(f"/stacks/{STACK}/deploys"))["deploys"]
        numbers = [each["number"] for each in deploys if each["current"]]
        assert [each["deploy"] for each in _merge_runs_and_deploys([], deploys, deploys) if each["current"]] == numbers
        return numbers

    restores = Restores(world)
    await world.deploy({"web": service(1)})
    saved, source = restores.save(), replace(SOURCE, at_s=world.wall_s())
    await world.deploy({"web": service(2)})
    await restores.begin(saved, source=source)
    assert await list_current() == [1]
    for number in (2, 1):
        await world.admin.send("POST", f"/stacks/{STACK}/restores/undo", {})
        assert await list_current() == [number]
    await restores.begin(saved, source=replace(source, incarnation="another cluster"))
    assert await list_current() == []
    await world.deploy({"web": service(3)})
    assert await list_current() == [3]


@pytest.mark.parametrize("update_s", [2, 300], ids=["during the update", "after it"])
async def test_image_updates_skip_the_image_that_a_restore_has_abandoned(clock, world, update_s):
    restores, (old, new) = Restores(world), (f"sha256:{each * 64}" for each in "ab")
    web = {"name": "web", "image": "slow-30", "image_digest": old}
    assert (await world.admin.send("POST", "/deploy?namespace=shop", web))[0] == 201
    await trio.sleep(60)
    saved = restores.save()
    assert (await world.admin.send("PUT", "/apps/web?namespace=shop", web | {"image_digest": new}))[0] < 300
    await trio.sleep(update_s)
    assert await restores.begin(saved) is None
    await restores.reach("succeeded")
    assert (world.app("web").spec.image_digest, list_rolled_back_digests(world.fsm.state, "shop/web")) == (old, (new,))


async def test_certificates_network_policies_and_helm_releases_are_restored(clock, world):
    async def send(method, path, body=None):
        query = "" if "policies" in path else f"?namespace={STACK}"
        status, response = await world.admin.send(method, path + query, body)
        assert status < 300, response
        await trio.sleep(60)
        return response

    restores, release = Restores(world), "/helm/releases/my-release"
    own = make_certificate("own", None, "shop.example.com", now_s=world.api.clock(), days=60)
    await send("POST", "/certificates", {"name": "own", "certificate": own.pem, "key": own.key_pem()})
    policy = {"name": "closed", "namespace": STACK, "selector": {"labels": {"app": "other"}}}
    await send("POST", "/security/network-policies", policy)
    await install_release(world.admin)
    await send("PUT", release, {"chart": "bitnami/nginx", "values": {"image": "nginx:2"}})
    saved = restores.save()
    assert (list(saved.certificates), list(saved.policies)) == (["own"], ["closed"])
    for path in (release, "/certificates/own", "/security/network-policies/closed"):
        await send("DELETE", path)

    # First into the empty namespace, then over a later revision.
    for _ in range(2):
        assert await restores.begin(saved) is None
        await restores.reach("succeeded")
        now, found = restores.save(), await send("GET", release)
        assert (now.certificates, now.policies, list(now.apps)) == (saved.certificates, saved.policies, ["my-release"])
        assert now.secrets["login.password"].get_version_value() == saved.secrets["login.password"].get_version_value()
        assert (found["status"], found["values"]) == ("deployed", {"image": "nginx:2"})
        upgraded = await send("PUT", release, {"chart": "bitnami/nginx", "values": {"extra": True}})
        assert upgraded["revision"] == found["revision"] + 1 == found["revisions"][-1] + 1
