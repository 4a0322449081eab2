"""Tests that a service stays on the node with its host path's files, except in a failover, which raises an alert."""

import msgspec
import pytest

from consensus import commands as c
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.log.feature_levels import HOST_PATH_HOMES, LEVEL
from consensus.model.alert import AlertKind
from consensus.model.deployment import Change
from consensus.model.host_path_home import PathKind
from consensus.model.job import JobSpec
from consensus.model.mounts import BindMount, VolumeMount
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.update_strategy import RollingUpdate
from consensus.model.volume import Volume
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.nodes.leave_checks import describe_left_behind
from consensus.queries.volumes.host_path_homes import find_home_node
from hivemind.cloud.pools.scale_down import explain_why_node_is_kept
from hivemind.orchestrator.nodes import rescheduling
from hivemind.orchestrator.placing.dry_run import simulate_replica_placement
from hivemind.orchestrator.scheduler.balance import Balancer
from hivemind.orchestrator.scheduler.capacity import ReservedResourcesCache
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import spec
from tests.hivemind.orchestrator.host_path_site import Site, bind, deploy, update


@pytest.fixture
def site() -> Site:
    """`web` writes to /media on n3, which the scheduler would choose last."""
    site = Site()
    site.start_on("n3", deploy("web", "/media"), deploy("busy", cpu=0.5))
    return site


@pytest.mark.parametrize(
    "steps",
    [
        [update("web")],
        [c.RestartApp("web")],
        [c.ScaleApp("web", 0), c.ScaleApp("web", 1)],
        [c.DeleteApp("web"), deploy("web", "/media/")],
        [c.DeleteApp("web"), deploy("web", "/media:ro")],
    ],
)
def test_a_service_stays_on_the_node_of_its_host_path(site: Site, steps: list[c.AnyCommand]) -> None:
    before = site.tasks()[0].id
    for step in steps:
        site.run(step)
    assert site.nodes_of("web") == ["n3"]
    assert site.tasks()[0].id != before
    assert not site.list_alerts()


@pytest.mark.parametrize("path", ["/media", "/media:ro", "/media/films:ro", "/media//films/"])
def test_other_stacks_are_placed_on_the_node_of_the_host_path(site: Site, path: str) -> None:
    site.run(deploy("other", path, namespace="b"))
    assert site.nodes_of("b/other") == ["n3"]
    assert find_home_node(site.state, "/media/films") == "n3"
    assert find_home_node(site.state, "/media2") is None


def test_parent_paths_volumes_and_jobs_are_placed_on_the_node_of_the_host_path() -> None:
    site = Site()
    site.start_on("n3", deploy("web", "/srv/a/b"))
    site.run(
        deploy("backup", "/srv:ro"),
        c.CreateVolume(Volume(name="a", type="hostpath", path="/srv/a", created_at_s=1.0)),
        deploy("shared", volumes=[VolumeMount("a", "/a")]),
        c.CreateJob(JobSpec(name="tidy", image="x", binds=bind("/srv/a/b/c"))),
    )
    assert [site.nodes_of(name) for name in ("backup", "shared", "tidy")] == [["n3"]] * 3


def test_services_that_are_deployed_together_share_one_node() -> None:
    site = Site()
    site.run(deploy("a-reader", "/media:ro"), deploy("b", "/media/films"), deploy("c", "/media"))
    assert len({site.nodes_of(name)[0] for name in ("a-reader", "b", "c")} - {None}) == 1
    assert not site.list_alerts()


@pytest.mark.parametrize("path", ["/media", "/media:ro"])
def test_the_first_placement_waits_for_the_node_that_has_files(path: str) -> None:
    site = Site()
    site.kinds["n3", "/media"] = "files"
    site.accepted(deploy("web", path))
    site.report_paths("n1", "n2")
    site.settle()
    assert "not all nodes have checked" in site.reason("web")
    site.run()
    assert site.nodes_of("web") == ["n3"]


def test_a_new_writer_is_placed_on_the_node_of_an_existing_reader() -> None:
    site = Site()
    site.start_on("n3", deploy("player", "/media:ro"))
    site.run(deploy("web", "/media/new"))
    assert site.nodes_of("web") == ["n3"]


@pytest.mark.parametrize("path", ["/media", "/media:ro"])
@pytest.mark.parametrize(("kind", "moves"), [("files", False), ("homeless", True)])
def test_a_rebalance_moves_no_service_away_from_local_files(path: str, kind: PathKind, moves: bool) -> None:
    site = Site()
    site.kinds["n3", "/media"] = kind
    binds = [BindMount(host_path="/media", mount_path="/m", shared=True, read_only=path.endswith(":ro"))]
    site.start_on("n3", *(c.DeployApp(spec(name, cpu=0.3, binds=binds)) for name in "abc"))
    balancer = Balancer(site.state, SchedulerSettings(), NodeLoadAndCoordinates(), ReservedResourcesCache(), 1e6)
    assert (balancer.next_relocation("abc") is not None) is moves


def test_a_preempted_service_waits_for_its_node() -> None:
    site = Site()
    site.start_on("n3", deploy("web", "/media", cpu=0.8))
    site.run(deploy("vip", cpu=0.8, priority_class="high-priority", node_affinity="node.id == n3"))
    assert (site.nodes_of("vip"), site.nodes_of("web")) == (["n3"], [None])
    assert "`hivemind volume move /media NODE`" in site.reason("web")
    site.run(c.DeleteApp("vip"))
    assert site.nodes_of("web") == ["n3"]


def test_drain_and_leave_messages_name_the_host_path(site: Site) -> None:
    site.run(c.SetMaintenance("n3", enable=True, drain=True))
    assert site.nodes_of("web") == [None, "n3"]
    (item,) = measure_drain_progress(site.state, site.state.nodes["n3"]).remaining
    assert item.pinned
    assert "the files of host path /media are on node n3, which is drained" in item.message
    assert "host path /media stay on this machine" in describe_left_behind(site.state, "n3")[0]


@pytest.mark.parametrize("step", [None, c.RestartApp("web"), update("web")])
def test_a_service_fails_over_from_a_lost_node_only_after_the_delay(site: Site, step: c.AnyCommand | None) -> None:
    site.run(deploy("player", "/media:ro"))
    site.lose("n3")
    site.run(*filter(None, [step]))
    assert {*site.nodes_of("web"), *site.nodes_of("player")} <= {None, "n3"}
    assert rescheduling.has_tasks_on_lost_nodes(site.state)
    site.run(after_s=rescheduling.GRACE_S)
    home = find_home_node(site.state, "/media")
    assert home in ("n1", "n2")
    assert site.nodes_of("web") == site.nodes_of("player") == [home]
    (alert,) = site.list_alerts()
    assert "left the files of host path /media behind on node n3" in alert
    site.bring_back("n3")
    site.run(c.RestartApp("web"))
    assert site.nodes_of("web") == [home], "it has written there meanwhile"


def test_a_failover_keeps_the_path_on_the_node_of_a_writer_that_cannot_move(site: Site) -> None:
    site.run(deploy("db", "/media", volumes=[VolumeMount("data", "/data")]))
    site.lose("n3")
    site.run(after_s=rescheduling.GRACE_S)
    site.bring_back("n3")
    site.run(c.RestartApp("db"))
    assert site.nodes_of("db") == ["n3"] != site.nodes_of("web")
    assert find_home_node(site.state, "/media", "db") == "n3"


def test_a_job_waits_for_a_lost_node(site: Site) -> None:
    site.lose("n3")
    site.run(c.DeleteApp("web"), c.CreateJob(JobSpec(name="tidy", image="x", binds=bind("/media"))), after_s=1e4)
    assert "are on node n3, which is down: start that machine" in site.reason("tidy")


def test_a_service_moves_with_its_replicated_volume() -> None:
    site = Site()
    site.create("data", pooled=True)
    site.start_on("n3", deploy("web", "/media", volumes=[VolumeMount("data", "/data")]))
    site.run(c.BeginHandover("data", "n1"))
    site.finish_moves()
    assert site.nodes_of("web") == ["n1"]
    assert "/media behind on node n3" in site.list_alerts()[0]


def test_spreading_replicas_over_several_nodes_raises_an_alert(site: Site) -> None:
    site.run(c.ScaleApp("web", 3))
    assert site.nodes_of("web") == ["n1", "n2", "n3"]
    assert "host path /media is used on several nodes" in site.list_alerts()[0]
    site.run(c.AcknowledgeAlert(site.state.list_alerts(AlertKind.HOST_PATH_SPLIT)[0].id, "ada"), c.RestartApp("web"))
    assert not site.list_alerts()


@pytest.mark.parametrize(
    "command",
    [
        *(deploy("web", path) for path in ("/", "/var/run/docker.sock", "/etc/localtime", "/srv/x.sock", "/srv:ro")),
        deploy("web", "/nas/films"),
        deploy("web", "/srv", replicas=2),
        deploy("web", "/srv", mode="global"),
    ],
)
def test_some_paths_are_not_pinned_to_a_node(command: c.DeployApp) -> None:
    site = Site()
    site.kinds = {(node_id, "/nas/films"): "homeless" for node_id in site.state.nodes}
    site.run(command)
    assert all(site.nodes_of("web"))
    assert site.tasks()
    assert not site.state.host_path_homes
    assert not site.list_alerts()


def test_a_new_service_may_ask_for_another_node(site: Site) -> None:
    site.run(deploy("twin", "/media", node_affinity="node.id == n1"))
    site.run(c.RestartApp("web"), c.RestartApp("twin"))
    assert (site.nodes_of("web"), site.nodes_of("twin")) == (["n3"], ["n1"])
    assert "n1 (default/twin), n3 (default/web)" in site.list_alerts()[0]


def test_a_new_affinity_does_not_move_a_writer(site: Site) -> None:
    site.run(c.DeleteApp("web"))
    site.run(deploy("web", "/media", node_affinity="node.id == n1"))
    assert "without the files of host path /media on n3" in site.reason("web")


def test_removing_the_node_unpins_the_path(site: Site) -> None:
    site.run(c.RemoveNode("n3", force=True))
    assert site.nodes_of("web") == [find_home_node(site.state, "/media")] != [None]
    assert "/media, used by default/web, were left behind on the removed node n3" in site.list_alerts()[0]


def test_an_upgrade_records_path_nodes_and_reports_splits_without_restarts() -> None:
    site = Site(level=HOST_PATH_HOMES - 1)
    site.start_on("n3", deploy("web", "/media"), deploy("one", "/srv"), deploy("a", "/nas"))
    site.start_on("n2", deploy("two", "/srv"), deploy("b", "/nas"), deploy("many", "/www", replicas=2))
    assert not site.state.host_path_homes
    tasks = site.state.tasks
    site.kinds = {(node_id, "/nas"): "homeless" for node_id in site.state.nodes}
    site.run(c.RaiseFeatureLevel(LEVEL))
    assert site.state.tasks == tasks
    assert {path: home.node_id for path, home in site.state.host_path_homes.items()} == {"/media": "n3", "/srv": None}
    (alert,) = site.list_alerts()
    assert "/srv is used on several nodes, each with its own files: n2 (default/two), n3 (default/one)" in alert
    site.run(*map(c.RestartApp, ("web", "one", "two")))
    assert [site.nodes_of(name) for name in ("web", "one", "two")] == [["n3"], ["n3"], ["n2"]]
    site.run(c.SetMaintenance("n2", enable=True, drain=True))
    assert site.nodes_of("two") == ["n3"], "a path that several nodes use pins nothing"


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_hook_counts_as_its_app(replicas: int) -> None:
    site = Site()
    site.start_on("n3", deploy("web", "/media", replicas=replicas))
    homes = site.state.host_path_homes
    strategy = msgspec.convert({"hooks": {"pre": {"command": "true"}}}, RollingUpdate)
    site.run(c.CreateDeployment("web", Change(image="new"), strategy, execute=True))
    (hook,) = (task for task in site.state.tasks.values() if task.run)
    assert (hook.node_id == "n3") is (replicas == 1)
    assert site.state.host_path_homes == homes


def test_a_restore_does_not_wait_for_the_host_path_of_a_lost_node(site: Site) -> None:
    site.lose("n3")
    draft = Draft(site.state, index=site.fsm.index + 1, time_s=2000.0, command_id=CommandId("dry-run", 1))
    (placed,) = simulate_replica_placement(draft, deploy("web", "/media").spec)
    assert placed.node_id in ("n1", "n2")


def test_a_node_pool_keeps_the_node_that_holds_a_path(site: Site) -> None:
    assert explain_why_node_is_kept(site.state, site.state.nodes["n3"], ()) == "it has the files of host path /media"


@pytest.mark.parametrize(("kind", "node_id"), [("empty", "n3"), ("files", "n1")])
def test_an_existing_reader_moves_to_the_writers_node_unless_it_has_files(kind: PathKind, node_id: str) -> None:
    site = Site()
    site.kinds["n1", "/media"] = kind
    site.start_on("n1", deploy("backup", "/media:ro"))
    site.run(deploy("web", "/media", node_affinity="node.id == n3"))
    assert "n1 (default/backup), n3 (default/web)" in site.list_alerts()[0]
    site.run(c.RestartApp("backup"))
    assert site.nodes_of("backup") == [node_id]
    assert bool(site.list_alerts()) is (kind == "files")
