"""Tests the effects and refusals of each command. test_machine.py checks that refusals never change the state."""

import random
from collections import Counter

import pytest

from consensus import commands as c
from consensus.apply.replica_slots import (
    choose_free_slots,
    choose_tasks_to_remove,
    desired_tasks_by_slot,
    rank_task_usefulness,
)
from consensus.log.feature_levels import BOUND_CREDENTIALS, LEVEL
from consensus.model.alert import Alert, Severity
from consensus.model.app_spec import AppSpec, Port
from consensus.model.deployment import Change
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus, Taint
from consensus.model.service import ServicePort
from consensus.model.task import DesiredState, Task, TaskState, TaskStatus
from consensus.model.update_strategy import Simple
from consensus.model.user import ApiKey, Role, User
from consensus.model.volume import Volume
from consensus.outcomes import Deployed, Refusal, RefusalCode, Scaled
from consensus.replica.state_machine import StateMachine
from tests.consensus.making import ADMIN, CLUSTER, Feed, facts, running, spec


def assert_refused(outcome: object, *words: str, code: RefusalCode = RefusalCode.CONFLICT) -> None:
    assert isinstance(outcome, Refusal)
    assert outcome.code is code
    for word in words:
        assert word in outcome.message


def place_tasks(feed: Feed, app: str = "web", node_id: str = "n1") -> list[Task]:
    feed.accepted(c.PlaceTasks([c.Placement(task.id, node_id) for task in feed.tasks(app)]))
    return feed.tasks(app)


class TestCluster:
    def test_a_cluster_is_created_only_once(self) -> None:
        feed = Feed(StateMachine())
        assert_refused(feed(c.RotateJoinSecret("h", b"s")), "not founded")
        feed.accepted(c.FoundCluster(CLUSTER, ADMIN), c.RotateJoinSecret("h", b"s"))
        assert_refused(feed(c.FoundCluster(CLUSTER, ADMIN)), "cluster c1")
        assert feed.state.cluster is not None
        assert feed.state.cluster.join_secret_hash == "h"
        assert feed.state.users["u1"] == ADMIN


class TestNodes:
    def test_the_name_and_address_of_a_member_cannot_be_reused(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        assert_refused(feed(c.AddNode("n1", facts(9))), "already a member", "--name")
        assert_refused(feed(c.AddNode("n9", facts(1))), "'n1' is a member at 10.0.0.2:7946")

    def test_a_lost_node_may_join_again_and_keeps_its_labels(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(
            c.LabelNode("n1", {"zone": "a"}, [Taint("t")]),
            c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST),
            c.AddNode("n1", facts(5)),
        )
        node = feed.state.nodes["n1"]
        assert (node.status, node.labels, node.taints) == (NodeStatus.JOINING, {"zone": "a"}, [Taint("t")])
        assert (node.boot_id, node.facts) == ("", facts(5))

    def test_an_outdated_status_change_is_refused(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        assert_refused(feed(c.SetNodeStatus("n1", NodeStatus.LOST, NodeStatus.READY)), "ready, not lost")
        assert_refused(feed(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST, boot_id="n1-0")), "started again")
        assert_refused(feed(c.SetNodeStatus("n9", NodeStatus.READY, NodeStatus.LOST)), code=RefusalCode.NOT_FOUND)

    def test_a_node_that_has_left_needs_a_new_token(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LEFT))
        assert_refused(feed(c.StartNode("n1", "n1-2", facts())), "token")

    def test_maintenance_with_and_without_drain(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        for enable, drain, expected in [
            (True, False, (True, False)),
            (True, True, (True, True)),
            (False, True, (False, False)),
        ]:
            feed.accepted(c.SetMaintenance("n1", enable=enable, drain=drain))
            node = feed.state.nodes["n1"]
            assert (node.maintenance, node.draining) == expected

    def test_a_node_with_tasks_is_removed_only_by_force_and_its_tasks_are_replaced(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(c.DeployApp(spec("web", 2)))
        old = {task.id for task in place_tasks(feed)}
        assert_refused(feed(c.RemoveNode("n1")), "2 tasks")
        feed.accepted(c.RemoveNode("n1", force=True))
        assert not feed.state.nodes
        assert [(task.slot, task.node_id) for task in feed.tasks()] == [(1, None), (2, None)]
        assert not old & set(feed.state.tasks)


class TestApps:
    def test_a_deploy_returns_its_task_ids_and_creates_its_volumes_and_service(self) -> None:
        feed = Feed()
        app_spec = spec("web", 2, service="front", volumes=[VolumeMount("data", "/d")], ports=[Port(80, 8080)])
        outcome = feed(c.DeployApp(app_spec))
        assert isinstance(outcome, Deployed)
        assert outcome.task_ids == [task.id for task in feed.tasks()]
        assert set(feed.state.volumes) == {"data"}
        assert set(feed.state.services) == {"front"}
        assert feed.state.app_by_host_port[8080, "tcp"] == "web"
        assert_refused(feed(c.DeployApp(app_spec)), "PUT /apps/web")
        assert_refused(feed(c.DeployApp(spec("api", ports=[Port(81, 8080)]))), "8080/tcp", "'web'")
        feed.accepted(c.DeployApp(spec("dns", ports=[Port(53, 8080, "udp")])))

    def test_apps_publish_one_port_at_different_addresses(self) -> None:
        feed = Feed()

        def published_at(app: str, *addresses: str) -> AppSpec:
            return spec(app, ports=[Port(80, 8080, host_address=address) for address in addresses])

        feed.accepted(c.DeployApp(published_at("a", "10.0.0.1", "::1")), c.DeployApp(published_at("b", "127.0.0.1")))
        assert_refused(
            feed(c.DeployApp(published_at("c", "0:0::1"))), "host_port [::1]:8080/tcp is published by app 'a'"
        )
        assert_refused(feed(c.DeployApp(published_at("c", "0.0.0.0"))), "host_port 8080/tcp is published by app 'a'")
        outcome = feed(c.DeployApp(published_at("c", "10.0.0.3", "10.245.1.1")))
        assert isinstance(outcome, Refusal)
        assert outcome.message == "ports[1].host_address: expected an address of a node, got 10.245.1.1"
        everywhere = c.CreateDeployment("a", Change(spec=published_at("a", "0.0.0.0")), Simple(), execute=True)
        assert_refused(feed(everywhere), "host_port 8080/tcp is published by app 'b'")
        assert_refused(feed(c.CreateService(name="own", ports=[ServicePort(80, host_port=8080)])), "8080/tcp")
        feed.accepted(c.DeleteApp("b"), everywhere)
        assert_refused(feed(c.DeployApp(published_at("c", "10.0.0.2"))), "'a'")

    def test_deleting_an_app_frees_its_name_and_port_before_its_containers_have_stopped(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        app_spec = spec("web", 1, ports=[Port(80, 8080)])
        feed.accepted(c.DeployApp(app_spec))
        (old,) = place_tasks(feed)
        feed.report(running(), old.id)
        feed.accepted(c.DeleteApp("web"), c.DeployApp(app_spec))
        first, second = feed.tasks()
        assert {first.desired_state, second.desired_state} == {DesiredState.REMOVED, DesiredState.RUNNING}
        assert len(feed.state.specs) == 2
        feed.accepted(c.ReportTasks("n1", [], [old.id]))
        assert len(feed.state.specs) == 1
        assert feed.state.app_by_host_port[8080, "tcp"] == "web"

    def test_scaling_returns_the_created_and_removed_tasks(self) -> None:
        feed = Feed()
        feed.add_nodes(2)
        feed.accepted(c.DeployApp(spec("web", 2)))
        for task, node_id in zip(feed.tasks(), ["n1", "n2"], strict=True):
            feed.accepted(c.PlaceTasks([c.Placement(task.id, node_id)]))
            feed.report(running(), task.id)
        outcome = feed(c.ScaleApp("web", 4))
        assert isinstance(outcome, Scaled)
        assert (outcome.previous_replicas, outcome.new_replicas) == (2, 4)
        assert [feed.state.tasks[i].slot for i in outcome.created] == [3, 4]
        outcome = feed(c.ScaleApp("web", 1))
        assert isinstance(outcome, Scaled)
        assert len(outcome.removed) == 3
        assert [task.slot for task in feed.tasks() if task.wanted] == [1]
        assert_refused(feed(c.ScaleApp("none", 1)), code=RefusalCode.NOT_FOUND)

    def test_a_restart_makes_the_replicas_outdated(self) -> None:
        feed = Feed()
        feed.accepted(c.DeployApp(spec("web", 2)), c.RestartApp("web"))
        assert all(feed.state.is_outdated(task) for task in feed.tasks())
        feed.accepted(c.CreateTasks("web", [1, 1, 2]), c.CreateTasks("web", [2]))
        assert Counter(task.slot for task in feed.tasks()) == {1: 2, 2: 2}


class TestSlots:
    def test_the_lowest_free_slots_are_used_first(self) -> None:
        assert choose_free_slots({1, 3, 4}, 3) == [2, 5, 6]
        assert choose_free_slots((), 0) == []

    @pytest.mark.parametrize("seed", range(10))
    def test_surplus_slots_match_repeated_removal_of_the_least_useful_slot(self, seed: int) -> None:
        rng, feed = random.Random(seed), Feed()
        feed.add_nodes(3)
        feed.accepted(c.SetNodeStatus("n3", NodeStatus.READY, NodeStatus.LOST))
        state = feed.state
        tasks = [
            Task(
                id=f"t{i}",
                app="web",
                slot=rng.randint(1, 12),
                revision=1,
                generation=1,
                created_at_s=0,
                node_id=rng.choice([None, "n1", "n2", "n3"]),
                status=rng.choice([running(), TaskStatus(), TaskStatus(state=TaskState.RUNNING)]),
            )
            for i in range(16)
        ]
        slots = desired_tasks_by_slot(tasks)
        for replicas in range(len(slots) + 2):
            rest, expected = dict(slots), list[Task]()
            while len(rest) > replicas:
                best = {slot: max(ts, key=lambda task: rank_task_usefulness(state, task)) for slot, ts in rest.items()}
                tasks_by_node = Counter(task.node_id for task in best.values())
                worst = min(
                    rest, key=lambda s: (rank_task_usefulness(state, best[s]), -tasks_by_node[best[s].node_id], -s)
                )
                expected += rest.pop(worst)
            assert choose_tasks_to_remove(state, slots, replicas) == expected


class TestTasks:
    def test_outdated_placements_are_ignored(self) -> None:
        feed = Feed()
        feed.add_nodes(3)
        feed.accepted(c.DeployApp(spec("web", 2)), c.SetMaintenance("n3", enable=True))
        one, two = (task.id for task in feed.tasks())
        feed.accepted(
            c.PlaceTasks([c.Placement(one, "n1"), c.Placement("gone.1.0", "n1"), c.Placement(two, "n3")]),
            c.PlaceTasks([c.Placement(one, "n2"), c.Placement(two, None, "no room")]),
        )
        assert [(t.node_id, t.placement_message) for t in feed.tasks()] == [("n1", ""), (None, "no room")]
        assert feed.state.tasks[one].status.state is TaskState.ASSIGNED

    def test_only_the_tasks_own_node_reports_its_status_and_states_never_go_back(self) -> None:
        feed = Feed()
        feed.add_nodes(2)
        feed.accepted(c.DeployApp(spec("web", 1)))
        (task,) = place_tasks(feed)
        feed.accepted(c.ReportTasks("n2", [c.TaskReport(task.id, running())], [task.id]))
        assert not feed.tasks()[0].serving
        feed.report(running(), task.id)
        feed.report(TaskStatus(state=TaskState.STARTING), task.id)
        assert feed.tasks()[0].serving
        feed.report(TaskStatus(state=TaskState.STARTING, restart_count=1), task.id)
        assert not feed.tasks()[0].serving

    def test_a_task_reported_as_removed_is_deleted_only_if_it_is_not_wanted(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(c.DeployApp(spec("web", 1)))
        (task,) = place_tasks(feed)
        feed.accepted(c.ReportTasks("n1", [], [task.id]))
        assert feed.tasks() == [task]
        feed.accepted(c.RemoveTasks([task.id]), c.ReportTasks("n1", [], [task.id]))
        assert feed.tasks() == []

    def test_reports_of_lost_and_unknown_nodes_are_refused(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
        assert_refused(feed(c.ReportTasks("n1")), "lost")
        assert_refused(feed(c.ReportTasks("n9")), code=RefusalCode.NOT_FOUND)

    def test_a_node_that_has_returned_keeps_its_tasks(self) -> None:
        """The leader decides to reschedule the tasks just before the node reports its return."""
        feed = Feed()
        feed.add_nodes(2)
        feed.accepted(c.DeployApp(spec("web", 1)))
        (task,) = place_tasks(feed)
        feed.accepted(
            c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST),
            c.StartNode("n1", "n1-2", facts()),
            c.RescheduleTasks([task.id]),
        )
        assert feed.tasks() == [task]

    def test_tasks_removed_from_a_lost_node_are_deleted_at_once(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(c.DeployApp(spec("web", 2)))
        place_tasks(feed)
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST), c.DeleteApp("web"))
        assert not feed.state.tasks
        assert not feed.state.specs


class TestVolumesUsersAlerts:
    def test_a_volume_in_use_is_deleted_only_by_force(self) -> None:
        feed = Feed()
        feed.accepted(c.CreateVolume(Volume(name="data", created_at_s=1)))
        assert_refused(feed(c.CreateVolume(Volume(name="data", created_at_s=2))), "exists")
        feed.accepted(c.DeployApp(spec("db", 1, volumes=[VolumeMount("data", "/d")])))
        assert_refused(feed(c.DeleteVolume("data")), "db.1.")
        feed.accepted(c.DeleteVolume("data", force=True))
        assert_refused(feed(c.DeleteVolume("data")), code=RefusalCode.NOT_FOUND)

    def test_the_last_admin_cannot_be_deleted_or_demoted(self) -> None:
        feed = Feed()
        assert_refused(feed(c.UpdateUser("u1", role=Role.VIEWER)), "last admin")
        assert_refused(feed(c.DeleteUser("u1")), "last admin")
        other = User(id="u2", username="bob", password_hash="h", role=Role.ADMIN, created_at_s=1)
        feed.accepted(c.CreateUser(other), c.UpdateUser("u1", role=Role.VIEWER))
        assert_refused(feed(c.CreateUser(User(id="u3", username="bob", password_hash="h", created_at_s=1))), "'bob'")
        assert feed.state.users["u1"].credentials_version == 2

    @pytest.mark.parametrize("level", [BOUND_CREDENTIALS - 1, LEVEL])
    def test_deleting_a_user_deletes_its_api_keys(self, level: int) -> None:
        feed = Feed(level=level)
        feed.accepted(
            c.CreateUser(User(id="u2", username="bob", password_hash="h", created_at_s=1)),
            c.CreateApiKey(
                ApiKey(id="k", name="ci", secret_hash="s", role=Role.VIEWER, created_by="u2", created_at_s=1)
            ),
            c.DeleteUser("u2"),
        )
        assert not feed.state.api_keys

    def test_revoked_tokens_are_dropped_once_they_have_expired(self) -> None:
        feed = Feed()
        feed.accepted(c.RevokeToken("old", 1000.5), c.RevokeToken("new", 5000.0))
        assert set(feed.state.revoked_tokens) == {"new"}

    def test_raising_an_active_alert_again_creates_no_second_event(self) -> None:
        feed = Feed()
        alert = Alert(id="a", severity=Severity.INFO, resource="cluster", message="m", created_at_s=1)
        feed.accepted(c.RaiseAlert(alert), c.RaiseAlert(alert))
        assert len(feed.fsm.events.freeze().events) == 1
        feed.accepted(c.ResolveAlert("a"))
        assert_refused(feed(c.ResolveAlert("a")), code=RefusalCode.NOT_FOUND)
