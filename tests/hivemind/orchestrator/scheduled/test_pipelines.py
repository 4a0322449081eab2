"""Tests pipeline runs: node selection, completion, and which reports are accepted."""

from typing import Any

import pytest

from consensus import commands as c
from consensus.model.commit_status import CommitStatus
from consensus.model.node import NodeStatus
from consensus.model.ownership import Person
from consensus.model.pipeline import (
    Pipeline,
    PipelineBuild,
    PipelineDeployment,
    PipelineRuns,
    PipelineSpec,
    PipelineTests,
)
from consensus.model.pipeline_cache import PipelineCache
from consensus.model.pipeline_run import BuiltImage, Commit, PipelineRun, PipelineRunStatus
from consensus.model.pipeline_stack import PipelineStack
from consensus.model.pipeline_step import PipelineStep, StepSecret
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.task import TaskState, TaskStatus
from consensus.model.tenant import Quotas, Tenant
from consensus.outcomes import Refusal, RunStarted
from hivemind.orchestrator.scheduled import pipelines
from hivemind.orchestrator.scheduled.pipeline_schedules import PipelineSchedulePlanner
from tests.consensus.making import ADMIN, Feed, running

URL = "https://example.com/web"
IMAGE = BuiltImage(name="web:main", digest="sha256:" + "1" * 64)


def _make_feed(*names: str, nodes: int = 2, **tenant: Any) -> Feed:
    """`tenant`: fields of the tenant ``red``, which has the namespace of the pipelines."""
    feed = Feed()
    if tenant:
        about = {"id": "red", "name": "Red", "owner_id": ADMIN.id, "created_at_s": 1.0, "updated_at_s": 1.0}
        feed.accepted(c.CreateTenant(Tenant(**about, namespaces=["default"], **tenant)))
    feed.add_nodes(nodes, engine="docker")
    for name in names or ("web",):
        feed.accepted(c.CreatePipeline(Pipeline(name=name, spec=PipelineSpec(repository_url=URL))))
    return feed


def _trigger_run(feed: Feed, name: str = "web") -> str:
    outcome = feed.accepted(c.TriggerPipeline(name))
    assert isinstance(outcome, RunStarted)
    return outcome.run_id


def _apply_plan(feed: Feed, wall_s: float = 0.0) -> None:
    commands, _ = pipelines.plan_pipeline_runs(feed.state, wall_s)
    feed.accepted(*commands)


def _get_run(feed: Feed, run_id: str) -> PipelineRun:
    return feed.state.pipeline_runs[run_id]


def _get_rejection_message(feed: Feed, command: c.AnyCommand) -> str:
    outcome = feed(command)
    assert isinstance(outcome, Refusal)
    return outcome.message


def test_a_pipeline_has_one_run_at_a_time_and_pipelines_run_in_parallel() -> None:
    feed = _make_feed("web", "api", "db")
    first, second = _trigger_run(feed), _trigger_run(feed)
    others = [_trigger_run(feed, name) for name in ("api", "db")]
    _apply_plan(feed)
    assert _get_run(feed, second).status is PipelineRunStatus.PENDING
    assert sorted(_get_run(feed, run_id).node_id for run_id in (first, *others)) == ["n1", "n1", "n2"]
    feed.accepted(c.EndPipelineRun(run_id=first, attempt=1, reason="test: exit code 1\nlog"))
    assert [alert.message for alert in feed.state.alerts.values()] == ["run 1 of pipeline web: test: exit code 1"]
    _apply_plan(feed)
    assert _get_run(feed, first).status is PipelineRunStatus.FAILED
    assert _get_run(feed, second).status is PipelineRunStatus.RUNNING
    feed.accepted(c.EndPipelineRun(run_id=second, attempt=1))
    assert not feed.state.alerts


def test_a_tenant_with_a_quota_of_cpu_runs_one_pipeline_at_a_time() -> None:
    feed = _make_feed("web", "api", "db", nodes=3, resource_quotas=Quotas(cpu_limit=2))
    first, second = _trigger_run(feed), _trigger_run(feed, "api")
    _apply_plan(feed)
    assert [_get_run(feed, run_id).status for run_id in (first, second)] == [
        PipelineRunStatus.RUNNING,
        PipelineRunStatus.PENDING,
    ]
    feed.accepted(c.DeployPipelineRun(run_id=first, attempt=1, image=IMAGE))
    _apply_plan(feed)
    assert _get_run(feed, second).status is PipelineRunStatus.RUNNING
    feed.accepted(c.UpdateTenant("red", quotas={"cpu_limit": None}))
    third = _trigger_run(feed, "db")
    _apply_plan(feed)
    assert _get_run(feed, third).status is PipelineRunStatus.RUNNING


def test_pipelines_of_a_hard_tenant_need_its_own_nodes() -> None:
    feed = _make_feed(isolation_level="hard")
    assert "tenant 'red' run on its own nodes" in _get_rejection_message(feed, c.TriggerPipeline("web"))
    feed.accepted(c.PushToPipeline(name="web", delivery="", commit=Commit("abc")))
    ((pushed, run),) = feed.state.pipeline_runs.items()
    _apply_plan(feed, run.created_at_s + 600)
    assert _get_run(feed, pushed).status is PipelineRunStatus.FAILED, "nodes of others are no hope"
    feed.accepted(c.LabelNode("n2", {"hivemind.tenant": "red"}))
    run = _trigger_run(feed)
    _apply_plan(feed)
    assert _get_run(feed, run).node_id == "n2"


@pytest.mark.parametrize(("paths", "expected"), [([], "n2"), (["/root/.npm"], "n1")])
def test_a_run_prefers_the_node_with_the_cache(paths: list[str], expected: str) -> None:
    feed = _make_feed("web", "api")
    spec = PipelineSpec(repository_url=URL, cache_config=PipelineCache(paths=paths))
    feed.accepted(c.UpdatePipeline(name="web", spec=spec))
    first = _trigger_run(feed)
    _apply_plan(feed)
    feed.accepted(c.EndPipelineRun(run_id=first, attempt=1))
    _trigger_run(feed, "api")
    _apply_plan(feed)
    second = _trigger_run(feed)
    _apply_plan(feed)
    assert (_get_run(feed, first).node_id, _get_run(feed, second).node_id) == ("n1", expected)


def test_another_node_restarts_a_run_with_the_same_commit() -> None:
    feed = _make_feed()
    run_id, commit = _trigger_run(feed), Commit("abc", "Fix", "Ann")
    _apply_plan(feed)
    lost = _get_run(feed, run_id).node_id
    feed.accepted(c.AdvancePipelineRun(run_id=run_id, attempt=1, step="build", commit=commit))
    feed.accepted(c.SetNodeStatus(lost, NodeStatus.READY, NodeStatus.LOST))
    _apply_plan(feed)
    run = _get_run(feed, run_id)
    assert run.node_id not in ("", lost)
    assert (run.attempt, run.step, run.commit) == (2, "clone", commit)
    assert "was given to node" in _get_rejection_message(
        feed, c.DeployPipelineRun(run_id=run_id, attempt=1, image=IMAGE)
    )
    assert not feed.state.apps


def test_a_run_ends_when_its_app_serves() -> None:
    feed = _make_feed()
    run_id = _trigger_run(feed)
    _apply_plan(feed)
    feed.accepted(c.DeployPipelineRun(run_id=run_id, attempt=1, image=IMAGE))
    (task,) = feed.tasks()
    _apply_plan(feed)
    assert _get_run(feed, run_id).status is PipelineRunStatus.RUNNING
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
    feed.report(running(), task.id)
    _apply_plan(feed)
    assert _get_run(feed, run_id).status is PipelineRunStatus.SUCCESS


def test_a_run_fails_if_its_new_app_does_not_serve_in_time() -> None:
    feed = _make_feed()
    run_id = _trigger_run(feed)
    _apply_plan(feed)
    feed.accepted(c.DeployPipelineRun(run_id=run_id, attempt=1, image=IMAGE))
    commands, due_s = pipelines.plan_pipeline_runs(feed.state, 0.0)
    assert commands == []
    _apply_plan(feed, due_s)
    assert _get_run(feed, run_id).message.startswith("deploy: 0 of 1 replicas of app 'web' serve")


def test_the_new_app_of_a_run_must_keep_running() -> None:
    feed = _make_feed()
    run_id = _trigger_run(feed)
    _apply_plan(feed)
    feed.accepted(c.DeployPipelineRun(run_id=run_id, attempt=1, image=IMAGE))
    (task,) = feed.tasks()
    feed.accepted(c.PlaceTasks([c.Placement(task.id, _get_run(feed, run_id).node_id)]))
    feed.report(running(), task.id)
    since_s = feed.tasks()[0].serving_since_s
    assert pipelines.plan_pipeline_runs(feed.state, since_s + 3, 10.0) == ([], since_s + 10)
    assert [end.reason for end in pipelines.plan_pipeline_runs(feed.state, since_s + 10, 10.0)[0]] == [""]
    crashed = TaskStatus(
        state=TaskState.FAILED, restart_count=3, exit_code=137, message="killed", started_at_s=since_s + 24
    )
    feed.report(crashed, task.id)
    assert [end.reason for end in pipelines.plan_pipeline_runs(feed.state, since_s + 32, 10.0)[0]] == [
        "deploy: web-1: killed"
    ]


def test_a_canceled_run_deploys_nothing() -> None:
    feed = _make_feed()
    run_id = _trigger_run(feed)
    _apply_plan(feed)
    feed.accepted(c.CancelPipelineRun(run_id))
    assert "has ended" in _get_rejection_message(feed, c.DeployPipelineRun(run_id=run_id, attempt=1, image=IMAGE))
    assert "has ended" in _get_rejection_message(feed, c.CancelPipelineRun(run_id))
    feed.accepted(c.DeletePipeline("web"))
    assert not feed.state.pipeline_runs


def test_a_schedule_starts_one_run_that_ends_on_timeout() -> None:
    feed = _make_feed()
    spec = PipelineSpec(
        repository_url=URL,
        trigger_config=PipelineTriggers(schedule="@hourly"),
        run_config=PipelineRuns(timeout="10m", history=1),
    )
    feed.accepted(c.UpdatePipeline(name="web", spec=spec))
    schedules, now_s = PipelineSchedulePlanner(), feed.state.pipelines["web"].updated_at_s
    assert schedules.plan(feed.state, now_s) == []
    due_s = schedules.due_at_s
    assert now_s < due_s <= now_s + 3600
    late = schedules.plan(feed.state, due_s + 3 * 3600 + 1)
    assert late == [c.SchedulePipeline(name="web", scheduled_at_s=due_s + 3 * 3600)]
    feed.accepted(*late, *late)
    ((run_id, run),) = feed.state.pipeline_runs.items()
    assert run.reason == "schedule"
    assert schedules.plan(feed.state, due_s + 3 * 3600 + 1) == []
    _apply_plan(feed)
    _, late_s = pipelines.plan_pipeline_runs(feed.state, 0.0)
    assert late_s == _get_run(feed, run_id).steps[0].begun_at_s + 600
    _apply_plan(feed, late_s)
    assert _get_run(feed, run_id).message == "clone: the run timed out after 10m"
    _trigger_run(feed)
    assert len(feed.state.pipeline_runs) == 1, "older runs than the history has are forgotten"


def test_a_push_waits_for_a_node() -> None:
    feed = _make_feed(nodes=1)
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
    feed.accepted(c.PushToPipeline(name="web", delivery="", commit=Commit("abc")))
    _apply_plan(feed)
    ((run_id, run),) = feed.state.pipeline_runs.items()
    assert run.status is PipelineRunStatus.PENDING
    _, due_s = pipelines.plan_pipeline_runs(feed.state, run.created_at_s)
    _apply_plan(feed, due_s)
    assert _get_run(feed, run_id).message == "no node with a Docker engine is ready"


def test_a_run_waits_ten_minutes_from_the_loss_of_the_last_node() -> None:
    feed = _make_feed(nodes=1)
    first = _trigger_run(feed)
    _apply_plan(feed)
    feed.accepted(c.PushToPipeline(name="web", delivery="", commit=Commit("abc")))
    waiting = max(feed.state.pipeline_runs.values(), key=lambda run: run.number)
    feed.fsm.index += 3600  # An hour later.
    feed.accepted(c.EndPipelineRun(run_id=first, attempt=1), c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
    lost_s = feed.state.nodes["n1"].status_since_s
    assert lost_s > waiting.created_at_s + 3600
    _apply_plan(feed, lost_s + 599)
    assert _get_run(feed, waiting.id).status is PipelineRunStatus.PENDING
    _apply_plan(feed, lost_s + 600)
    assert _get_run(feed, waiting.id).status is PipelineRunStatus.FAILED


def test_a_push_waits_for_the_end_of_maintenance_and_the_user_is_told() -> None:
    feed = _make_feed(nodes=1)
    feed.accepted(c.SetMaintenance("n1", True))
    expected = "no node with a Docker engine takes new containers: n1 is in maintenance"
    assert _get_rejection_message(feed, c.TriggerPipeline("web")) == expected
    feed.accepted(c.PushToPipeline(name="web", delivery="", commit=Commit("abc")))
    ((run_id, run),) = feed.state.pipeline_runs.items()
    assert pipelines.plan_pipeline_runs(feed.state, run.created_at_s + 86400) == ([], float("inf"))
    feed.accepted(c.SetMaintenance("n1", False))
    _apply_plan(feed)
    assert _get_run(feed, run_id).status is PipelineRunStatus.RUNNING


def test_a_push_replaces_only_waiting_pushes_to_the_branch() -> None:
    feed = _make_feed()
    chosen, old, tag = _trigger_run(feed), Commit("1" * 40), Commit("2" * 40, tag="v1")
    feed.accepted(*(c.PushToPipeline(name="web", delivery="", commit=each) for each in (old, tag)))
    feed.accepted(c.PushToPipeline(name="web", delivery="", commit=Commit("3" * 40)))
    assert _get_run(feed, chosen).status is PipelineRunStatus.PENDING
    ends = {run.commit: run.status for run in feed.state.pipeline_runs.values() if run.commit is not None}
    assert ends == {
        old: PipelineRunStatus.CANCELED,
        tag: PipelineRunStatus.PENDING,
        Commit("3" * 40): PipelineRunStatus.PENDING,
    }


def test_an_image_is_deployed_once() -> None:
    """The node proposes the deployment again if it gets no answer."""
    feed = _make_feed()
    run_id = _trigger_run(feed)
    _apply_plan(feed)
    command = c.DeployPipelineRun(run_id=run_id, attempt=1, image=IMAGE)
    feed.accepted(command, command)
    assert not feed.state.deployments
    assert len(feed.tasks()) == 1


def test_a_deployment_respects_the_quotas_of_the_tenant() -> None:
    feed = _make_feed(resource_quotas=Quotas(max_containers=2))
    spec = PipelineSpec(repository_url=URL, deployment_config=PipelineDeployment(replicas=3))
    feed.accepted(c.UpdatePipeline(name="web", spec=spec))
    run_id = _trigger_run(feed)
    _apply_plan(feed)
    assert "containers: 0 of 2 in use, 3 more needed" in _get_rejection_message(
        feed, c.DeployPipelineRun(run_id=run_id, attempt=1, image=IMAGE)
    )
    assert not feed.state.apps


def test_a_run_that_has_begun_waits_longer_for_its_node() -> None:
    feed = _make_feed(nodes=1)
    run_id = _trigger_run(feed)
    _apply_plan(feed)
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
    _apply_plan(feed, _get_run(feed, run_id).created_at_s + 3600)
    assert _get_run(feed, run_id).status is PipelineRunStatus.RUNNING
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.LOST, NodeStatus.READY))
    _apply_plan(feed, _get_run(feed, run_id).created_at_s + 3600)
    assert _get_run(feed, run_id).status is PipelineRunStatus.RUNNING


def test_a_trigger_reports_why_no_run_can_begin() -> None:
    feed = _make_feed(nodes=0)
    assert "this cluster has none" in _get_rejection_message(feed, c.TriggerPipeline("web"))
    (name,) = feed.add_nodes(1, engine="docker")
    feed.accepted(c.SetNodeStatus(name, NodeStatus.READY, NodeStatus.LOST))
    assert _get_rejection_message(feed, c.TriggerPipeline("web")) == "no node with a Docker engine is ready"


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({}, None),
        ({"branch": "release/1.x"}, None),
        ({"repository_url": "file:///etc"}, "repository_url"),
        ({"repository_url": "ext::sh -c id"}, "repository_url"),
        ({"repository_url": "https://"}, "repository_url"),
        ({"repository_url": "https://git..example.com/a"}, "repository_url"),
        ({"webhook_url": f"https://{'a' * 64}.example.com"}, "webhook_url"),
        ({"repository_url": "https://ann:secret@example.com/a"}, "repository_url"),
        ({"branch": "--upload-pack=id"}, "branch"),
        ({"branch": "a..b"}, "branch"),
        ({"build_config": PipelineBuild(build_command="make")}, "build_config.docker_image"),
        ({"test_config": PipelineTests(test_command="make", reports_path="../a")}, "build_config.docker_image"),
        ({"build_config": PipelineBuild(dockerfile="/etc/passwd")}, "build_config.dockerfile"),
        ({"test_config": PipelineTests(reports_path="reports")}, "test_config.test_command"),
        ({"steps": [PipelineStep(name="a", image="a", command="a", secrets=[StepSecret(name="a")])]}, None),
        ({"steps": [PipelineStep(name="a", command="a")]}, "steps[0].image"),
        ({"steps": [PipelineStep(name="clone", image="a", command="a")]}, "steps[0].name"),
        ({"steps": [PipelineStep(name="a", image="a", command="a")] * 2}, "steps[1].name"),
        ({"steps": [PipelineStep(name="a", image="a", command="a", timeout="1x")]}, "steps[0].timeout"),
        (
            {"steps": [PipelineStep(name="a", image="a", command="a", secrets=[StepSecret(name="a", target="a")])]},
            "steps[0].secrets[0].target",
        ),
        (
            {
                "steps": [PipelineStep(name="a", image="a", command="a")],
                "build_config": PipelineBuild(docker_image="a", build_command="a"),
            },
            "build_config.build_command",
        ),
        ({"cache_config": PipelineCache(paths=["/root/.npm", "/var/cache"])}, None),
        ({"cache_config": PipelineCache(paths=["/root/.npm/"])}, "cache_config.paths[0]"),
        ({"cache_config": PipelineCache(paths=["/workspace/node_modules"])}, "cache_config.paths[0]"),
        ({"cache_config": PipelineCache(size="much")}, "cache_config.size"),
        ({"trigger_config": PipelineTriggers(schedule="61 * * * *")}, "trigger_config.schedule"),
        ({"trigger_config": PipelineTriggers(time_zone="Europe/Berlin")}, "trigger_config.time_zone"),
        ({"run_config": PipelineRuns(timeout=0)}, "run_config.timeout"),
        ({"webhook_secret": "key"}, "webhook_url"),
        ({"status_config": CommitStatus(type="github", secret="key")}, "status_config.type"),
        ({"repository_url": f"{URL}/web", "status_config": CommitStatus(type="github")}, "status_config.secret"),
        (
            {
                "repository_url": f"{URL}/web",
                "repository_secret": "key",
                "status_config": CommitStatus(type="gitea", api_url="http://a"),
            },
            "status_config.api_url",
        ),
        ({"trigger_config": PipelineTriggers(paths=["!docs"])}, "trigger_config.paths"),
        ({"trigger_config": PipelineTriggers(tags=["["])}, None),
        ({"trigger_config": PipelineTriggers(tags=["v*"], paths=["src"])}, "trigger_config.paths"),
        ({"webhook_url": "gopher://example.com"}, "webhook_url"),
        ({"deployment_config": PipelineDeployment(replicas=2)}, None),
    ],
)
def test_the_first_problem_of_a_pipeline_is_reported(changes: dict[str, Any], field: str | None) -> None:
    spec = PipelineSpec(**{"repository_url": URL, **changes})
    assert next((name for name, _ in spec.problems()), None) == field


def test_the_deploy_of_a_stack_stays_with_its_node_and_restarts_if_that_is_lost() -> None:
    feed = _make_feed()
    spec = PipelineSpec(repository_url=URL, stack_config=PipelineStack())
    feed.accepted(c.CreatePipeline(Pipeline(name="shop", namespace="shop", spec=spec, owner=Person(user_id=ADMIN.id))))
    name = next(row.name for row in feed.state.pipelines.values() if row.namespace == "shop")
    run_id, later = _trigger_run(feed, name), _trigger_run(feed, name)
    _apply_plan(feed)
    feed.accepted(c.AdvancePipelineRun(run_id=run_id, attempt=1, step="deploy", commit=Commit(hash="a" * 40)))
    assert pipelines.plan_pipeline_runs(feed.state, 0.0)[0] == []
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
    _apply_plan(feed)
    run = _get_run(feed, run_id)
    assert (run.node_id, run.attempt, run.step, run.commit) == ("n2", 2, "clone", Commit(hash="a" * 40))
    assert _get_run(feed, later).status is PipelineRunStatus.PENDING


def test_a_step_back_of_the_clock_repeats_no_scheduled_run() -> None:
    feed, schedules = _make_feed(), PipelineSchedulePlanner()
    spec = PipelineSpec(repository_url=URL, trigger_config=PipelineTriggers(schedule="@daily"))
    feed.accepted(c.UpdatePipeline(name="web", spec=spec))
    feed(*schedules.plan(feed.state, 86_400.0), time_s=86_401.0)
    feed.accepted(c.RewindSchedules(2000.0))
    assert (schedules.plan(feed.state, 87_000.0), schedules.due_at_s) == ([], 2 * 86_400.0)
