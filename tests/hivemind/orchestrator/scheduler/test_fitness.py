"""Tests that the scheduler avoids nodes with the wrong architecture or an occupied host port."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.architecture import can_run_architecture, normalize_architecture
from consensus.model.deployment import Change, Deployment, DeploymentStatus
from consensus.model.node import HostPort
from consensus.model.task import Task, TaskState, TaskStatus
from consensus.model.update_strategy import BlueGreen, RollingUpdate, Strategy
from consensus.outcomes import Recorded, Refusal
from hivemind.orchestrator.apps import deployment_transitions, replicas, rolling_replacement
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.scheduler.unschedulable import explain_unschedulable
from runtime.engine.emulation import emulated_architectures
from tests.consensus.making import Feed, facts, running, spec

ARM = TaskStatus(state=TaskState.FAILED, message="image x is made for arm64", image_architecture="arm64")


def cluster(*architectures: str) -> Feed:
    feed = Feed()
    for number, name in enumerate(architectures, 1):
        node_facts = replace(facts(number), architecture=name)
        feed.accepted(
            c.AddNode(f"n{number}", node_facts), c.StartNode(f"n{number}", boot_id=f"n{number}-1", facts=node_facts)
        )
    return feed


def reconcile_until_stable(feed: Feed) -> None:
    """Plan until nothing is left to do."""
    for _ in range(20):
        state = feed.state
        commands: list[c.AnyCommand] = [*replicas.plan(state, ["web"]), *rolling_replacement.plan(state, ["web"])]
        commands = commands or [*placement.plan(state, NodeLoadAndCoordinates())]
        if not commands:
            return
        feed.accepted(*commands)
    raise AssertionError("it does not come to an end")


def list_task_nodes(feed: Feed) -> list[str | None]:
    return sorted((task.node_id for task in list_wanted_tasks(feed)), key=str)


def list_wanted_tasks(feed: Feed) -> list[Task]:
    return [task for task in feed.tasks() if task.wanted]


def report_removed(feed: Feed) -> None:
    """Report all unwanted tasks as removed."""
    for task in feed.tasks():
        if not task.wanted and task.node_id is not None:
            feed.accepted(c.ReportTasks(task.node_id, [], [task.id]))


@pytest.mark.parametrize(
    ("architectures", "nodes"),
    [
        (["arm64"], ["n3", "n3"]),
        (["amd64", "s390x"], ["n1", "n2"]),
        (["arm64", "amd64"], ["n1", "n2"]),
        ([], ["n1", "n2"]),
    ],
)
def test_the_architectures_from_the_registry_are_used_before_any_node_tries_the_image(
    architectures: list[str], nodes: list[str]
) -> None:
    feed = cluster("x86_64", "x86_64", "aarch64")
    feed.accepted(c.DeployApp(spec("web", 2, image_architectures=architectures)))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == nodes


def test_an_image_for_other_architectures_waits_with_a_message() -> None:
    feed = cluster("x86_64", "aarch64")
    feed.accepted(c.DeployApp(spec("web", 1, image_architectures=["ppc64le", "s390x"])))
    reconcile_until_stable(feed)
    (task,) = list_wanted_tasks(feed)
    words = "no node fits: 2 nodes of another architecture than the image's (ppc64le, s390x)"
    assert (task.node_id, task.placement_message) == (None, words)
    app = feed.state.apps["web"]
    assert explain_unschedulable(feed.state, app, app.revision) == words


def test_an_image_that_one_node_cannot_run_moves_to_others() -> None:
    feed = cluster("x86_64", "x86_64", "aarch64")
    feed.accepted(c.DeployApp(spec("web", 3)))
    reconcile_until_stable(feed)
    here = [task.id for task in feed.tasks() if task.node_id in ("n1", "n2")]
    feed.report(ARM, here[0])
    reconcile_until_stable(feed)
    report_removed(feed)
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n3", "n3", "n3"]
    feed.accepted(c.SetMaintenance("n3", enable=True, drain=False), c.ScaleApp("web", 4))
    reconcile_until_stable(feed)
    (pending,) = [task for task in list_wanted_tasks(feed) if task.node_id is None]
    assert pending.placement_message == (
        "no node fits: 2 nodes of another architecture than the image's (arm64), 1 in maintenance"
    )


def test_a_restart_forgets_the_architecture_of_an_image() -> None:
    feed = cluster("x86_64")
    feed.accepted(c.DeployApp(spec("web", 1)))
    reconcile_until_stable(feed)
    feed.report(ARM, feed.tasks()[0].id)
    reconcile_until_stable(feed)
    report_removed(feed)
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == [None]
    feed.accepted(c.RestartApp("web"))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1"]


def test_the_architecture_of_an_old_revision_does_not_apply_to_a_new_one() -> None:
    feed = cluster("x86_64", "aarch64")
    feed.accepted(c.DeployApp(spec("web", 2)))
    reconcile_until_stable(feed)
    feed.report(ARM, next(task.id for task in feed.tasks() if task.node_id == "n1"))
    app = feed.state.apps["web"]
    assert app.architectures == {app.revision: "arm64"}


def _rolled_out(feed: Feed, strategy: Strategy) -> Deployment:
    """One replica runs. The node of the new one finds that its image is for ARM, long before any deadline."""
    feed.accepted(c.DeployApp(spec("web", 1)))
    reconcile_until_stable(feed)
    feed.report(running(), feed.tasks()[0].id)
    outcome = feed.accepted(c.CreateDeployment("web", Change(image="new"), strategy, execute=True))
    assert isinstance(outcome, Recorded)
    for _ in range(10):
        feed.accepted(*deployment_transitions.plan_transitions(feed.state, 1000.0 + feed.fsm.index))
        reconcile_until_stable(feed)
        for task in feed.tasks():
            if task.wanted and feed.state.resolve_task_spec(task).image == "new" and task.node_id is not None:
                feed.report(ARM, task.id)
        report_removed(feed)
    return max(feed.state.deployments.values(), key=lambda deployment: deployment.created_at_s)


@pytest.mark.parametrize("strategy", [RollingUpdate(), BlueGreen()])
def test_a_rollout_of_an_image_that_no_node_runs_fails_at_once_with_the_reason(strategy: Strategy) -> None:
    feed = cluster("x86_64", "x86_64")
    deployment = _rolled_out(feed, strategy)
    assert deployment.status in (DeploymentStatus.ROLLED_BACK, DeploymentStatus.PAUSED, DeploymentStatus.FAILED)
    assert deployment.message == (
        "0 of 1 new replicas serve, and the others never will: "
        "no node fits: 2 nodes of another architecture than the image's (arm64)"
    )
    assert [feed.state.resolve_task_spec(task).image for task in list_wanted_tasks(feed)] == ["busybox"]


def test_a_rollout_waits_if_another_node_can_run_the_image() -> None:
    feed = cluster("x86_64", "aarch64")
    feed.accepted(c.SetMaintenance("n2", enable=True, drain=False))
    assert _rolled_out(feed, RollingUpdate()).status is DeploymentStatus.IN_PROGRESS


@pytest.mark.parametrize(
    ("asked", "words"),
    [
        ({"cpu": 6.5}, "2 nodes lack cpu (need 6.5 cores)"),
        ({"memory": "10G"}, "2 nodes lack memory (need 10 GiB)"),
        ({"cpu": 5.5}, ""),
        ({"memory": "9G"}, ""),
    ],
)
def test_requests_larger_than_the_largest_node_are_unschedulable(asked: dict[str, Any], words: str) -> None:
    feed = cluster("x86_64", "x86_64")
    feed.accepted(c.DeployApp(spec("web", 1, **asked)))
    app = feed.state.apps["web"]
    assert explain_unschedulable(feed.state, app, app.revision) == (words and f"no node fits: {words}")


@pytest.mark.parametrize(
    ("machine", "emulated", "image", "good"),
    [
        ("x86_64", [], "amd64", True),
        ("x86_64", [], "arm64", False),
        ("x86_64", ["aarch64"], "arm64/v8", True),
        ("amd64", [], "386", True),
        ("aarch64", [], "amd64", False),
        ("", [], "amd64", True),
        ("x86_64", [], "", True),
    ],
)
def test_nodes_run_images_of_their_own_and_emulated_architectures(
    machine: str, emulated: list[str], image: str, good: bool
) -> None:
    assert can_run_architecture(machine, emulated, image) is good


def test_only_enabled_emulators_are_found(tmp_path: Path) -> None:
    (tmp_path / "qemu-aarch64").write_text("enabled\ninterpreter /usr/bin/qemu-aarch64\n")
    (tmp_path / "qemu-s390x").write_text("disabled\n")
    (tmp_path / "python3.11").write_text("enabled\n")
    assert emulated_architectures(tmp_path) == ["arm64"]
    assert emulated_architectures(tmp_path / "none") == []
    assert normalize_architecture("x86_64") == "amd64"


# -- host ports


def make_deploy_with_host_port(replicas: int) -> c.DeployApp:
    return c.DeployApp(spec("web", replicas, ports=[Port(container_port=80, host_port=8080)]))


def report_port_in_use(feed: Feed, *node_ids: str) -> None:
    for node_id in node_ids:
        feed.accepted(c.ReportPorts(node_id, boot_id=f"{node_id}-1", taken=(HostPort(8080),)))


def test_replicas_avoid_a_node_whose_port_another_program_occupies() -> None:
    feed = cluster("x86_64", "x86_64", "x86_64")
    feed.accepted(make_deploy_with_host_port(3))
    reconcile_until_stable(feed)
    feed.report(running(), *(task.id for task in feed.tasks()))
    report_port_in_use(feed, "n2")
    reconcile_until_stable(feed)
    new = [task.id for task in list_wanted_tasks(feed) if not task.serving]
    assert len(new) == 1
    assert len(list_wanted_tasks(feed)) == 4, "its successor starts first"
    feed.report(running(), *new)
    reconcile_until_stable(feed)
    report_removed(feed)
    assert list_task_nodes(feed) in (["n1", "n1", "n3"], ["n1", "n3", "n3"])


def test_replicas_stay_with_a_message_if_the_port_is_occupied_on_all_nodes() -> None:
    feed = cluster("x86_64", "x86_64")
    feed.accepted(make_deploy_with_host_port(1))
    reconcile_until_stable(feed)
    feed.report(running(), feed.tasks()[0].id)
    report_port_in_use(feed, "n1", "n2")
    reconcile_until_stable(feed)
    pending = [task for task in list_wanted_tasks(feed) if task.node_id is None]
    assert len(list_wanted_tasks(feed)) == 2
    assert [task.placement_message for task in pending] == [
        "no node fits: 2 nodes where another program has host port 8080/tcp"
    ]
    feed.accepted(c.ReportPorts("n1", boot_id="n1-1", taken=()))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1"]


def test_an_app_with_another_port_is_not_affected() -> None:
    feed = cluster("x86_64")
    report_port_in_use(feed, "n1")
    feed.accepted(c.DeployApp(spec("web", 1, ports=[Port(container_port=80, host_port=8081)])))
    reconcile_until_stable(feed)
    assert list_task_nodes(feed) == ["n1"]


def test_port_reports_are_valid_only_for_the_current_run_of_the_daemon() -> None:
    feed = cluster("x86_64")
    assert isinstance(feed(c.ReportPorts("n1", boot_id="old", taken=(HostPort(80),))), Refusal)
    report_port_in_use(feed, "n1")
    node_facts = feed.state.nodes["n1"].facts
    feed.accepted(c.StartNode("n1", boot_id="n1-2", facts=node_facts))
    assert feed.state.nodes["n1"].taken_ports == ()
