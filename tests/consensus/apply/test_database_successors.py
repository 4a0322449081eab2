"""Tests that no upgrade or point-in-time restore stops a serving database that could not start again."""

import pytest

from consensus import commands as c
from consensus.model.database import ServerImage
from consensus.model.node import ConditionKind, NodeCondition
from consensus.queries.nodes.restart_during_drain import find_node_to_resume_on
from tests.consensus.apply.test_database_reports import NEW_PATH, OLD_PATH, make_database_cluster

UPGRADE = c.BeginMajorUpgrade("db", ServerImage(image="postgres:18"))
CLOSURES = {
    "is in maintenance until you run `hivemind node activate {}`": "cordon",
    "is drained until you run `hivemind node activate {}`": "drain",
    "cannot start containers (no space)": "fill",
}
"""Each reason that a node takes no containers, with its cause."""


@pytest.fixture
def site():
    return make_database_cluster()


def make_node_unschedulable(site, how, node_id="n1"):
    if how == "fill":
        full = NodeCondition(kind=ConditionKind.DISK_FULL, message="no space")
        site.accepted(c.ReportConditions(node_id, site.state.nodes[node_id].boot_id, (full,)))
    else:
        site.accepted(c.SetMaintenance(node_id, enable=True, drain=how == "drain"))


def list_wanted_tasks(site):
    return [task for task in site.tasks("db") if task.wanted]


@pytest.mark.parametrize(("reason", "how"), CLOSURES.items())
def test_an_unschedulable_node_refuses_an_upgrade_and_a_restore(site, reason, how):
    make_node_unschedulable(site, how)
    serving = list_wanted_tasks(site)
    for command in (UPGRADE, site.make_restore()):
        assert site.refused(command) == f"db would stop and could not start again: node n1 {reason.format('n1')}"
    assert list_wanted_tasks(site) == serving


@pytest.mark.parametrize("how", CLOSURES.values())
def test_a_restore_needs_the_node_of_the_restored_data(site, how):
    make_node_unschedulable(site, how, "n2")
    assert "node n2" in site.refused(site.make_restore(node_id="n2", engine_name=site.choose_copy_name("n2")))
    site.accepted(site.make_restore())


def test_activating_the_node_allows_the_upgrade_again(site):
    make_node_unschedulable(site, "cordon")
    site.accepted(c.SetMaintenance("n1", enable=False))
    site.upgrade()
    assert site.runs == ("postgres:18", NEW_PATH, 1)


def test_an_upgrade_check_stops_nothing_and_is_accepted(site):
    make_node_unschedulable(site, "cordon")
    site.accepted(c.PassUpgradeCheck("db", site.begin_upgrade(is_trial=True), "fit"))
    assert (site.row.upgrade.stage, site.runs) == ("checked", ("postgres:15", OLD_PATH, 1))


def test_a_stopped_database_is_not_refused_on_an_unschedulable_node(site):
    site.accepted(c.StopApp("db"))
    make_node_unschedulable(site, "cordon")
    site.accepted(site.make_restore())


def test_an_upgrade_fails_without_a_stop_if_the_disk_fills_during_its_check(site):
    upgrade, serving = site.begin_upgrade(), list_wanted_tasks(site)
    make_node_unschedulable(site, "fill")
    site.accepted(c.PassUpgradeCheck("db", upgrade, "fit"))
    assert site.row.upgrade.stage == "failed"
    assert "could not start again" in site.row.upgrade.message
    assert (site.runs, list_wanted_tasks(site)) == (("postgres:15", OLD_PATH, 1), serving)


@pytest.mark.parametrize("how", ["cordon", "drain"])
@pytest.mark.parametrize("stage", ["checking", "converting"])
def test_an_upgrade_that_began_before_the_maintenance_starts_its_database_there(site, stage, how):
    passed = c.PassUpgradeCheck("db", site.begin_upgrade(), "fit")
    if stage == "converting":
        site.accepted(passed)
    make_node_unschedulable(site, how)
    site.accepted(passed, site.make_finish())
    [successor] = list_wanted_tasks(site)
    assert (site.runs, find_node_to_resume_on(site.state, successor)) == (("postgres:18", NEW_PATH, 1), "n1")
