"""Tests that an exception caused by one object does not keep reconcile loops from handling the others.

Each field of each kind of spec is poisoned in turn, so that a new field, and a new stage of the leader, are included.
"""

import pytest
from msgspec.structs import force_setattr, replace

from consensus import commands as c
from consensus.model.app_spec import AppSpec, Port
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.deployment import Change
from consensus.model.http_route import HttpRoute
from consensus.model.job import JobSpec
from consensus.model.overlay_network import OverlayMode
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.volume import Volume
from hivemind.certificates.renewal_schedule import plan_certificates
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.nodes.liveness_observer import NodeObserver
from hivemind.orchestrator.reconciler_stages import ReconcilerStages
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.isolation import IsolationRuleBuilder, OverlayAddressRanges
from runtime.network.nft.ruleset import IPV4
from runtime.network.route_table import RouteTable
from runtime.proxy.route_targets import TargetTable
from tests.consensus.making import Feed, facts, running, spec
from tests.support.contained import Poison, record_failures

WALL_S = 3600.0
IDENTITY = ("name", "namespace")
"""These are the object's key, which `apply` has used already."""


def make_cluster():
    """Return a state in which a good and a bad object of each kind have work for the leader."""
    feed = Feed()
    for number in (1, 2):
        about = replace(facts(number, engine="docker"), overlay=OverlayMode.VXLAN)
        feed.accepted(c.AddNode(f"n{number}", about), c.StartNode(f"n{number}", boot_id="b", facts=about))
    for number, name in enumerate(("bad", "good"), 1):
        ports, routes = [Port(container_port=80, host_port=8000 + number)], [HttpRoute(domain=f"{name}.example.com")]
        feed.accepted(c.DeployApp(spec(name, 4, ports=ports, routes=routes)))
        first, second, _unplaced, removed = feed.tasks(name)
        feed.accepted(c.PlaceTasks([c.Placement(first.id, "n1"), c.Placement(second.id, "n2")]))
        for node, task in enumerate((first, second)):
            status = replace(running(), ip_address=f"10.244.{node}.{number + 1}")
            feed.report(status, task.id)
        feed.accepted(
            c.RemoveTasks([removed.id]),
            c.DeployApp(spec(f"{name}-update")),
            c.CreateDeployment(app=f"{name}-update", change=Change(image="new"), execute=True),
            c.CreateJob(JobSpec(name=f"{name}-job", image="report:1", schedule="0 * * * *")),
            c.CreateVolume(Volume(name=f"{name}-data", node_id="n1", created_at_s=0.0)),
            c.CreateBackupSchedule(
                BackupSpec(name=name, volume=f"{name}-data", schedule="0 * * * *", target=DirectoryTarget(path="/b"))
            ),
        )
        triggers = PipelineTriggers(schedule="0 * * * *")
        pipeline = PipelineSpec(repository_url="https://git.invalid/a", trigger_config=triggers)
        feed.accepted(c.CreatePipeline(Pipeline(name=name, spec=pipeline)))
    return feed.state


def list_bad_specs(state, kind):
    rows = [*state.apps.values(), *state.jobs.values(), *state.backup_schedules.values(), *state.pipelines.values()]
    specs = [row.spec for row in rows if row.name.startswith("bad")]
    specs += [each for (name, _), each in state.specs.items() if name.startswith("bad")]
    return [each for each in specs if isinstance(each, kind)]


def serve_valid_app(state):
    """Return what the leader and the nodes do for the good objects."""
    plans = ReconcilerStages(
        NodeObserver("n1", OrchestratorConfig()), OrchestratorConfig(), NodeLoadAndCoordinates, state
    )
    jobs = [job for stage in plans.list_stages() if (job := stage(state, 0.0, WALL_S)) is not None]
    done = set()
    for command in [*(command for job in jobs for command in job.make()), *plan_certificates(state, WALL_S).commands]:
        if isinstance(command, c.PlaceTasks):
            done |= {f"placed {each.task_id}" for each in command.placements if each.node_id}
        else:
            done.add(repr(command))
    plans.due_at_s, plans.list_loop_deadlines_s(state, 0.0, WALL_S)
    routes, targets = RouteTable("n1"), TargetTable()
    routes.update(state, state.apps)
    done |= {f"{frontend} leads to {route}" for frontend, route in routes.routes.items()}
    targets.update(state, targets.find_affected_apps(state, state.apps))
    done |= set(map(repr, targets.targets))
    rules = RulesetCompiler("n1").update(state, state.apps, {})
    done |= {f"good rule {chain}" for chain in rules.chains.values() if "10.244.0.3" in repr(chain)}
    return {each for each in done if "good" in each}


@pytest.mark.slow
@pytest.mark.parametrize("kind", [AppSpec, JobSpec, BackupSpec, PipelineSpec])
def test_an_invalid_field_in_one_object_does_not_block_the_others(kind):
    expected, reported = serve_valid_app(make_cluster()), set()
    for work in ("placed", "CreateTasks", "ScheduleRun", "BeginBackup", "SchedulePipeline", "RouteTarget", "good rule"):
        assert any(work in each for each in expected), work
    for field in (name for name in kind.__struct_fields__ if name not in IDENTITY):
        state = make_cluster()
        for bad in list_bad_specs(state, kind):
            force_setattr(bad, field, Poison())
            # Derived values were computed before the field was poisoned.
            getattr(bad, "__dict__", {}).clear()
        with record_failures() as errors:
            assert serve_valid_app(state) >= expected, field
        assert all("bad" in unit for unit in errors), (field, errors)
        reported |= errors.keys()
    assert reported, "no poisoned field was read"


def test_containers_whose_networks_cannot_be_read_are_isolated():
    state = make_cluster()
    for bad in list_bad_specs(state, AppSpec):
        force_setattr(bad, "networks", Poison())
        bad.__dict__.clear()
    members = IsolationRuleBuilder()
    with record_failures():
        members.update(state, state.apps, {})
    rules = repr(
        members.build_ruleset(
            OverlayAddressRanges(IPV4, "10.244.0.0/24", frozenset(["10.244.0.1"]), ("10.244.0.0/16",))
        )
    )
    assert "10.244.0.2" in rules
    assert "10.244.0.3" not in rules
