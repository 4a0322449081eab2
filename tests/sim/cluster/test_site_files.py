"""Tests that the files of a generated PHP site outlive its container, whatever removes it."""

import json
import re
import time
from functools import partial
from itertools import takewhile

import pytest

from api.stacks import compose_deploy
from hivemind.cloud.pools.scale_down import explain_why_node_is_kept
from hivemind.node.daemon import CLEAN_UP_TIMEOUT_S
from hivemind.orchestrator.placing import rebalancing
from runtime import labels
from runtime.engine.errors import EngineError
from runtime.supervision.problems import PERSISTENT_AFTER_S
from runtime.volumes.layers import container_copy, site_archive
from runtime.volumes.mounting.provider import VolumeProvider
from tests.sim.cluster.test_data_transfers import Shop
from tests.support.cluster import PEER_PORT
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Site(Shop):
    """A PHP site with the file `a` in its uploads. `scan_problem` fails its scans."""

    def __init__(self, simulate, folder, patch, *, is_php=True, **more):
        self.scan_problem = ""
        patch.setattr(compose_deploy, "is_php_site", lambda _: is_php)
        patch.setattr(site_archive, "compute_digest", self._compute_digest)
        patch.setattr(site_archive, "copy_into_volume", self._copy_into_volume)
        super().__init__(simulate, folder, patch, **more)

    async def _serve(self, process):
        if "ONCE" not in process.env:
            return await super()._serve(process)
        self.layers[process.spec.name] = {process.env["ONCE"]: b"x"}
        return 0

    async def serve_database(self, process):
        self.layers[process.spec.name] = {}
        return await process.serve()

    async def _list_changes(self, engine, engine_id):
        if self.scan_problem:
            raise EngineError(self.scan_problem)
        return await super()._list_changes(engine, engine_id)

    async def _select(self, engine, engine_id, selection):
        container = await engine.inspect(engine_id)
        assert container.status != "running"
        files = self.layers[container.name]
        return {name: data for name, data in files.items() if selection.includes(f"/app/uploads/{name}")}

    async def _compute_digest(self, engine, engine_id, selection):
        """This and the next replace functions that need threads."""
        files = await self._select(engine, engine_id, selection)
        return repr(files) if files else ""

    async def _copy_into_volume(self, engine, engine_id, selection, volume, _):
        chunks = self._list_chunks(await self._select(engine, engine_id, selection))
        await container_copy.unpack_archive_into_volume(engine, volume, chunks)

    def write(self, **files):
        """Write files in each running container, and return the names of the containers."""
        names = {each.spec.name for each in self.cluster.list_running() if each.argv[0] == "app"}
        for name in names:
            self.layers[name] |= files
        return names

    def wait_for_removal(self, names):
        def is_removed():
            return names.isdisjoint(each.name for each in self.list_containers())

        wait_until(is_removed, 600.0, lambda: self.run("stack", "info", "shop"), poll_s=2.0)

    def read_discard_paths(self):
        return self.ask("GET", "/stacks/shop/variables")["build"].get("discard_paths", [])

    def list_alerts(self):
        return self.run("alert", "ls", "-o", "json")


@pytest.fixture
def start(simulate, tmp_path, monkeypatch):
    return partial(Site, simulate, tmp_path, monkeypatch)


def test_every_command_that_removes_a_container_saves_its_files(start):
    site = start(nodes=2)
    commands = [
        ("restart", "web", "-n", "shop"),
        ("app", "update", "web", "-n", "shop", "-e", "A=1"),
        ("set", "web", "-n", "shop", "--memory", "64M"),
        ("stack", "rollback", "shop"),
        ("scale", "web", "0", "-n", "shop"),
        ("stack", "stop", "shop"),
        ("node", "drain"),
        ("stack", "rm", "shop", "--yes"),
    ]
    resumptions = {"scale": ("scale", "web", "1", "-n", "shop"), "stop": ("stack", "start", "shop")}
    for number, words in enumerate(commands, 1):
        names = site.write(**{f"file-{number}": b"x"})
        nodes = [each.spec.labels[labels.NODE] for each in site.cluster.list_running()] * ("drain" in words)
        site.run(*words, *nodes)
        site.wait_for_removal(names)
        assert (len(names), len(site.list_kept()), f"file-{number}" in site.read_volumes()) == (1, number, True), words
        for word in resumptions.keys() & words:
            site.run(*resumptions[word])
        if "rm" not in words:
            site.settle("running")
    assert site.list_alerts().count("hivemind cp - web:/ -n shop < web-site-files.tar.gz") == len(commands)


def test_saved_files_are_restored_only_into_a_volume_that_the_user_names(start):
    site = start()
    site.run("restart", "web", "-n", "shop")
    site.wait_for_removal({site.first.spec.name})
    (copy,) = site.list_kept()
    restore = ("volume", "kept", "restore", copy["id"], "-n", "shop")
    for flags in ((), ("--volume", copy["volume"])):
        done = site.cluster.cli(1, *restore, *flags)
        assert done.returncode, done.stdout
        assert "hivemind cp - web:/ -n shop" in done.stderr
    assert copy["id"] in site.list_alerts()
    assert "Volume old has the data" in site.run(*restore, "--volume", "old")


def test_the_files_of_a_lost_node_are_saved_when_it_returns(start):
    site = start(nodes=3)
    site.node.kill9()
    wait_until(lambda: any(each.node != site.first.node for each in site.cluster.list_running()), 900.0, poll_s=5.0)
    site.node.start()
    site.wait_for_removal({site.first.spec.name})
    assert (len(site.list_kept()), site.read_volumes()) == (1, {"a": b"one"})


def test_identical_files_are_saved_once_and_a_crash_saves_none(start):
    site = start(restart="always")
    site.cluster.loop.run(partial(site.node.engine.stop, site.list_containers()[0].engine_id, grace_s=0))
    time.sleep(60)  # simulated
    assert (site.read_files(), site.list_kept()) == ({"a": b"one"}, [])
    for data, count in ((b"one", 1), (b"one", 1), (b"two", 2)):
        names = site.write(a=data)
        site.run("restart", "web", "-n", "shop")
        site.wait_for_removal(names)
        site.settle("running")
        assert len(site.list_kept()) == count


@pytest.mark.parametrize("step", ["scan_problem", "problem"])
def test_a_container_whose_files_cannot_be_saved_stays_without_delaying_its_replacement(start, step):
    site = start(volumes=["other:/data"])
    setattr(site, step, "no space left")
    site.run("restart", "web", "-n", "shop")
    wait_until(lambda: site.cluster.list_running() not in ([], [site.first]), 60.0, poll_s=1.0)
    site.settle("running", containers=2)
    assert (site.read_files(), site.list_kept(), len(site.node.engine.volumes)) == ({}, [], 1)
    site.node.kill9()
    site.node.start()
    site.cluster.wait_ready([1])
    time.sleep(PERSISTENT_AFTER_S + 120)  # simulated
    assert "cannot save a PHP site's files" in site.list_alerts()
    setattr(site, step, "")
    site.wait_for_removal({site.first.spec.name})
    assert (len(site.list_kept()), site.read_volumes()) == (1, {"a": b"one"})


def test_nothing_is_saved_that_a_user_has_given_up_or_moved(start):
    site = start()
    site.write(b=b"two")
    site.run("set", "web", "-n", "shop", "--discard-path", "/app/uploads/b")
    assert site.cluster.list_running() == [site.first]
    site.run("restart", "web", "-n", "shop")
    site.wait_for_removal({site.first.spec.name})
    (kept,) = site.list_kept()
    assert site.read_volumes() == {"a": b"one"}
    site.run("volume", "kept", "rm", kept["id"], "-n", "shop")

    site.write(c=b"three")
    site.mount()
    site.settle("running")
    assert (site.list_kept(), site.read_volumes()) == ([], {"c": b"three"})


def test_deleting_a_stack_with_its_volumes_saves_nothing(start):
    site = start()
    site.run("stack", "rm", "shop", "--volumes", "--yes")
    site.wait_for_removal({site.first.spec.name})
    assert site.read_volumes() == {}


@pytest.mark.parametrize(("flags", "saved"), [(["--volumes"], {}), ([], {"a": b"one"})])
def test_deleting_a_tenant_saves_the_files_unless_its_volumes_go_too(start, flags, saved):
    site = start()
    site.run("tenant", "create", "team", "shop")
    site.run("tenant", "delete", "team", "--cascade", *flags)
    site.wait_for_removal({site.first.spec.name})
    assert site.read_volumes() == saved


def test_the_files_of_migrations_and_jobs_are_not_saved(start, tmp_path):
    site = start()
    site.layer.clear()
    project = json.loads((file := tmp_path / "compose.yaml").read_text())
    web = project["services"]["web"]
    project["services"]["migrate"] = {**web, "environment": {"ONCE": "migration"}}
    web["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
    file.write_text(json.dumps(project))
    site.run("stack", "deploy", "-f", str(file))
    site.run("set", "cleanup", "-n", "shop", "--extends", "web", "--schedule", "@daily", "-e", "ONCE=job")
    site.run("job", "run", "cleanup", "-n", "shop")
    wait_until(lambda: {"migration", "job"} <= {name for each in site.layers.values() for name in each}, 60.0)
    site.write(b=b"two")
    site.run("stack", "rm", "shop", "--yes")
    site.wait_for_removal(set(site.layers))
    assert site.read_volumes() == {"b": b"two"}


def test_another_stack_is_not_saved_even_with_a_label_of_its_own(start):
    label = json.dumps({"task_id": "", "namespace": "other", "ownership": "", "mounted": [], "delivered": {}})
    site = start(is_php=False, labels={labels.SITE: label})
    site.run("restart", "web", "-n", "shop")
    site.wait_for_removal({site.first.spec.name})
    assert site.read_volumes() == {}


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("is_php", [True, False])
def test_neither_a_rebalance_nor_a_node_pool_moves_the_replicas_of_a_site(start, monkeypatch, is_php):
    reasons, plan_next_move = set(), rebalancing.Balancer.next_relocation

    def ask_pool_too(balancer, apps):
        state = balancer._state
        reasons.update(explain_why_node_is_kept(state, node, ()) for node in state.nodes.values())
        return plan_next_move(balancer, apps)

    site = start(nodes=2, is_php=is_php)
    monkeypatch.setattr(rebalancing.Balancer, "next_relocation", ask_pool_too)
    other = site.cluster.node(site.entry).name
    site.run("node", "drain", other)
    site.run("scale", "web", "4", "-n", "shop")
    site.settle("running", containers=4)
    names = site.write(b=b"two")
    site.run("node", "activate", other)
    time.sleep(900)  # simulated
    assert (len(names - site.write()), site.list_kept()) == (0 if is_php else 2, [])
    assert any("it runs PHP site shop" in each for each in reasons) is is_php


@pytest.mark.parametrize("is_drained", [False, True])
def test_a_leaving_node_says_how_to_get_the_files_that_stay_on_it(start, is_drained):
    site = start(nodes=2)
    if is_drained:
        site.run("node", "drain", site.node.name)
        site.wait_for_removal({site.first.spec.name})
    (warning,) = site.ask("POST", f"/nodes/{site.node.name}/leave")["warnings"]
    assert "PHP site shop" in warning
    assert "join it again, and see `hivemind volume kept ls -n shop`" in warning
    site.node.wait(600)
    member = site.cluster.node(site.entry)
    token = site.cluster.cli(site.entry, "cluster", "token").stdout.strip()
    options = takewhile(lambda word: word != "--admin-password-file", site.node.argv)
    site.node.argv = [*options, "--join", f"{member.address}:{PEER_PORT}", "--token", token]
    site.node.start()
    wait_until(lambda: any(each["status"] == "present" for each in site.list_kept()), 600.0, site.list_kept, poll_s=5.0)
    assert (len(site.list_kept()), site.read_volumes()) == (1, {"a": b"one"})


def test_the_commands_of_the_alert_fill_every_replica(start):
    site = start()
    site.run("scale", "web", "2", "-n", "shop")
    site.settle("running", containers=2)
    site.run("restart", "web", "-n", "shop")
    site.wait_for_removal({site.first.spec.name})
    site.settle("running", containers=2)
    targets = re.findall(r"`hivemind cp - (\S+):/ -n shop <", site.list_alerts())
    named = {site.ask("GET", f"/containers/{each}?namespace=shop")["id"] for each in targets}
    assert named == {each.spec.labels[labels.TASK] for each in site.cluster.list_running()}


def test_a_new_database_password_is_refused_until_the_files_are_given_up(start, monkeypatch):
    monkeypatch.setattr("consensus.model.process_engine_support._runs_program_from_image", lambda _: False)
    site = start()
    site.layer.clear()
    site.node.engine._programs["postgres"] = site.serve_database
    site.run("database", "add", "postgres", "-n", "shop")
    names = site.write(b=b"two")
    change = ("database", "password", "postgres", "-n", "shop")
    refusal = site.cluster.cli(1, *change)
    assert (bool(refusal.returncode), "/app/uploads" in refusal.stderr, site.write()) == (True, True, names)
    site.run("set", "web", "-n", "shop", "--discard-path", "/app/uploads")
    site.run(*change)
    site.wait_for_removal(names)
    assert (site.list_kept(), "b" in site.read_volumes()) == ([], False)


def kill_container(site):
    """End the container in a state from which the engine cannot start it again."""

    async def kill():
        site.node.engine.die(engine_id := site.list_containers()[0].engine_id, 137)
        site.node.engine._set(engine_id, status="dead")

    site.cluster.loop.run(kill)


def test_the_files_of_a_dead_container_are_saved(start):
    site = start(restart="always")
    kill_container(site)
    wait_until(site.list_kept, 120.0, poll_s=2.0)
    site.settle("running")
    assert site.read_volumes() == {"a": b"one"}


@pytest.mark.parametrize("cause", ["dead", "other data"])
def test_a_replica_that_cannot_recreate_its_container_says_how_to_go_on(start, monkeypatch, cause):
    site = start(restart="always")
    site.scan_problem, old = "input/output error", site.list_containers()[0].engine_id

    async def mounts_current_data(provider, engine_id, mounts):
        return engine_id != old

    if cause == "dead":
        kill_container(site)
    else:
        monkeypatch.setattr(VolumeProvider, "mounts_current_data", mounts_current_data)
        site.cluster.loop.run(partial(site.node.engine.stop, old, grace_s=0))
    time.sleep(PERSISTENT_AFTER_S + 120)  # simulated
    status = " ".join(site.run("stack", "info", "shop").split())
    assert "`hivemind restart web -n shop` starts a new replica" in status
    assert "cannot be saved: input/output error" in status
    assert "cannot save a PHP site's files" in site.list_alerts()
    site.run("restart", "web", "-n", "shop")
    site.settle("running", containers=2)
    site.scan_problem = ""
    site.wait_for_removal({site.first.spec.name})
    assert site.read_volumes() == {"a": b"one"}


def test_a_kept_container_does_not_stop_the_cleanup_of_a_leaving_node(start):
    site = start(nodes=2)
    site.scan_problem = "input/output error"
    site.ask("POST", f"/nodes/{site.first.spec.labels[labels.NODE]}/leave")
    wait_until(lambda: len(site.ask("GET", "/nodes")["nodes"]) == 1, 120.0)
    site.node.wait(CLEAN_UP_TIMEOUT_S / 2)
    assert [each.name for each in site.node.engine.containers.values()] == [site.first.spec.name]


def test_discard_paths_need_no_deploy_and_hide_no_other_pending_setting(start):
    site = start()
    site.run("set", "web", "-n", "shop", "--discard-path", "/app/a")
    site.settle("running")
    site.run("set", "web", "-n", "shop", "--system-package", "curl")
    site.run("set", "web", "-n", "shop", "--discard-path", "/app/b")
    site.settle("unapplied")


@pytest.mark.parametrize("way", ["rollback", "failed deploy", "restore"])
def test_going_back_gives_up_no_files_that_the_user_has_decided_to_keep(start, tmp_path, way):
    site = start(volumes=["other:/data"])
    site.run("set", "web", "-n", "shop", "--discard-path", "/app/uploads")
    site.run("set", "web", "-n", "shop", "--memory", "64M")
    keep = ("set", "web", "-n", "shop", "--discard-path", "/app/scratch")
    if way == "rollback":
        site.run(*keep, "--memory", "32M")
        site.run("stack", "rollback", "shop", "--to", "2")
    elif way == "restore":
        (tmp_path / "target").mkdir()
        (tmp_path / "passphrase").write_text("a long passphrase 17")
        site.run("backup", "init", str(tmp_path / "target"), "--passphrase-file", str(tmp_path / "passphrase"))
        site.run("backup", "run", "shop")
        site.run(*keep)
        site.run("backup", "restore", "shop", "--yes")
    else:
        assert site.cluster.cli(1, *keep, "-e", "CRASH=1").returncode
    assert site.read_discard_paths() == ["/app/scratch"]
    assert site.ask("GET", "/stacks/shop")["unapplied"] == []
