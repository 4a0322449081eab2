"""Tests that moving a host path moves the apps that use it in all stacks, or reports those that cannot move."""

import pytest

from consensus import commands as c
from consensus.apply import host_path_move
from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.model.mounts import VolumeMount
from consensus.model.restore import PathRestore
from consensus.model.volume import Volume
from consensus.outcomes import Refusal
from consensus.queries.backups.host_path_backups import find_host_path_node
from consensus.queries.volumes.host_path_homes import find_home_node
from consensus.queries.volumes.host_path_moves import list_move_warnings, plan_path_move
from tests.hivemind.orchestrator.host_path_site import Site, deploy

DATA = VolumeMount("data", "/data")


def deploy_with_directory(site: Site, stack: str, path: str, *more: VolumeMount, node_id: str | None = "n3") -> None:
    """Deploy the app `stack`/web with the hostpath volume `stack`/files."""
    volume = Volume(name="files", namespace=stack, type="hostpath", path=path, node_id=node_id, created_at_s=1.0)
    site.run(c.CreateVolume(volume), deploy("web", namespace=stack, volumes=[VolumeMount("files", "/files"), *more]))


def get_rejection_message(site: Site, command: c.AnyCommand) -> str:
    homes, volumes = site.state.host_path_homes, site.state.volumes
    outcome = site(command)
    assert isinstance(outcome, Refusal)
    assert (site.state.host_path_homes, site.state.volumes) == (homes, volumes)
    return outcome.message


def test_a_path_moves_once_the_apps_using_it_are_stopped() -> None:
    site, names = Site(), ("web", "b/player", "backup")
    site.start_on("n3", deploy("web", "/srv/media"), deploy("player", "/srv/media/films", namespace="b"))
    site.run(deploy("backup", "/srv:ro"))
    refusal = get_rejection_message(site, c.MoveHostPath("/srv/media", "n1"))
    assert "`hivemind stop player -n b`" in refusal
    site.run(*map(c.StopApp, names))
    site.run(c.MoveHostPath("/srv/media/", "n1"), *map(c.StartApp, names))
    assert [site.nodes_of(name) for name in names] == [["n1"]] * 3
    assert not site.list_alerts()


def test_a_move_reports_the_apps_that_stay_until_their_volumes_have_moved() -> None:
    site = Site()
    site.start_on("n3", deploy("web", "/media"), deploy("db", "/media", volumes=[DATA]))
    site.run(c.StopApp("web"))
    (warning,) = list_move_warnings(site.state, plan_path_move(site.state, "/media", "n1"))
    assert "default/db stays with the old files" in warning
    assert "`hivemind volume move data -n default n1`" in warning
    site.run(c.MoveHostPath("/media", "n1"), c.StartApp("web"), c.RestartApp("db"))
    assert (site.nodes_of("web"), site.nodes_of("db")) == (["n1"], ["n3"])
    assert site.list_alerts()
    site.run(c.StopApp("db"))
    site.run(c.BindVolume("data", "n3", "n1", "copy", moved=True), c.MoveHostPath("/media", "n1"), c.StartApp("db"))
    assert site.nodes_of("db") == ["n1"]
    assert not site.list_alerts()


def test_a_move_reunites_a_path_split_by_a_failover() -> None:
    site = Site()
    site.start_on("n3", deploy("web", "/media"))
    site.lose("n3")
    site.run(after_s=1e4)
    site.bring_back("n3")
    site.run(c.StopApp("web"))
    site.run(c.MoveHostPath("/media", "n3"), c.StartApp("web"))
    assert site.nodes_of("web") == ["n3"]
    assert not site.list_alerts()


def test_the_volumes_of_all_stacks_leave_a_lost_node_together() -> None:
    site = Site()
    for stack, path in {"a": "/srv/shared", "b": "/srv/shared/", "c": "/srv/shared/films", "parent": "/srv"}.items():
        deploy_with_directory(site, stack, path)
    deploy_with_directory(site, "twin", "/srv/shared", node_id="n2")
    site.run(deploy("bound", "/srv/shared:ro"))
    site.lose("n3")
    (warning,) = list_move_warnings(site.state, plan_path_move(site.state, "/srv/shared", "n1", "n3"))
    assert "parent/web stays with the old files, because its volume files is the directory /srv on node n3" in warning
    site.run(c.BindVolume("a/files", "n3", "n1"))
    assert [site.nodes_of(name) for name in ("a/web", "b/web", "c/web", "bound")] == [["n1"]] * 4
    assert [site.state.volumes[f"{stack}/files"].node_id for stack in ("parent", "twin")] == ["n3", "n2"]


def test_a_volume_without_a_node_moves_like_a_bind_mount() -> None:
    site = Site()
    deploy_with_directory(site, "a", "/media", node_id=None)
    assert site.nodes_of("a/web") == ["n1"]
    site.run(c.StopApp("a/web"))
    site.run(c.BindVolume("a/files", None, "n2"), c.StartApp("a/web"))
    assert (site.nodes_of("a/web"), site.state.volumes["a/files"].node_id) == (["n2"], None)


def test_a_volume_does_not_move_away_from_its_apps_other_volumes() -> None:
    site = Site()
    site.accepted(c.CreateVolume(Volume(name="data", namespace="a", node_id="n2", created_at_s=1.0)))
    deploy_with_directory(site, "a", "/media", DATA)
    site.lose("n3")
    assert "its volume data is on node n2" in get_rejection_message(site, c.BindVolume("a/files", "n3", "n1"))
    site.run(c.BindVolume("a/files", "n3", "n2"))
    assert site.nodes_of("a/web") == ["n2"]


def test_a_backup_of_a_stopped_app_reads_from_the_node_that_holds_its_path() -> None:
    site = Site()
    site.start_on("n3", deploy("web", "/media", namespace="a"))
    site.run(c.StopApp("a/web"))
    assert find_host_path_node(site.state, "a", "/media", last="n1") == "n3"


@pytest.mark.parametrize(("is_lost", "others"), [(True, "n1"), (False, "n3")])
def test_a_restore_on_another_node_repins_the_path(is_lost: bool, others: str) -> None:
    site = Site()
    site.start_on("n3", deploy("web", "/media", namespace="a"), deploy("web", "/media", namespace="b"))
    if is_lost:
        site.lose("n3")
    draft = Draft(site.state, index=site.fsm.index + 1, time_s=2000.0, command_id=CommandId("restore", 1))
    host_path_move.record_restore(draft, "a", PathRestore(path="/media", node_id="n1"))
    assert [find_home_node(draft.state, "/media", name) for name in ("a/web", "b/web")] == ["n1", others]


def test_a_path_moves_before_the_affinity_of_its_stopped_app_changes() -> None:
    site = Site()
    site.run(deploy("web", "/media", node_affinity="node.id == n3"))
    assert "its node affinity or tenant excludes node n1" in get_rejection_message(site, c.MoveHostPath("/media", "n1"))
    site.run(c.StopApp("web"))
    (warning,) = list_move_warnings(site.state, plan_path_move(site.state, "/media", "n1"))
    assert warning == "default/web cannot start until its node affinity allows node n1"
    site.run(c.MoveHostPath("/media", "n1"), c.DeleteApp("web"), deploy("web", "/media", node_affinity="node.id == n1"))
    assert site.nodes_of("web") == ["n1"]
