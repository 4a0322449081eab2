"""Tests compose services with a schedule, and separate jobs with a stack's image, through the CLI."""

import json
import time

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.sim.cluster.test_repeated_deploys import AFTER_MIGRATION, PROGRAMS, STORY, Stack, service
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

OFTEN = "@every 2s"


@pytest.fixture(scope="module")
def one_node(tmp_path_factory):
    with SimulatedCluster(nodes=1, programs=PROGRAMS, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def stack(one_node, tmp_path):
    made = Stack(one_node, tmp_path, tmp_path.name.replace("_", "-").replace("--", "-")[5:])
    yield made
    one_node.cli(1, "stack", "rm", made.name)
    wait_until(lambda: not made.get("/containers")["containers"], 60, "the end of the containers")


def make_scheduled_service(script, schedule=OFTEN, **keys):
    return service(script, **{"x-hivemind": {"schedule": schedule}}, **keys)


def make_server_service(script="true", **keys):
    return service(f"{script} && sleep 99999", restart="always", **keys)


def get_stack_info(stack):
    return json.loads(stack.run("stack", "info", stack.name, "-o", "json"))


def await_line(line):
    before = len(STORY)
    wait_until(lambda: line in STORY[before:], 30, line)


def list_new_lines():
    """Return what is told within several periods of the schedule, after the containers under way have started."""
    time.sleep(2)  # simulated
    before = len(STORY)
    time.sleep(10)
    return set(STORY[before:])


def make_release_services(version, migration="true", needs=AFTER_MIGRATION):
    return {
        "migrate": service(f"sleep 8; {migration} && tell migrated {version}"),
        "web": make_server_service(f"tell web {version}", depends_on=AFTER_MIGRATION),
        "tick": make_scheduled_service(f"tell tick {version}", depends_on=needs),
    }


@pytest.mark.parametrize(
    "needs", [pytest.param(AFTER_MIGRATION, marks=pytest.mark.soak), ["web"]], ids=["directly", "through-web"]
)
def test_code_runs_only_after_its_migration(stack, needs):
    for version in 1, 2:
        stack.write(make_release_services(version, needs=needs))
        stack.deploy()
        await_line(f"tick {version}")
        assert STORY.index(f"migrated {version}") < STORY.index(f"tick {version}")
    stack.write(make_release_services(3, "false", needs))
    stack.deploy(code=1)
    # The failed migration stays, and must not hold the version that was rolled back to.
    assert list_new_lines() == {"tick 2"}
    assert "tick 3" not in STORY


@pytest.mark.parametrize(
    "needs", [pytest.param(AFTER_MIGRATION, marks=pytest.mark.soak), ["web"]], ids=["directly", "through-web"]
)
def test_a_scheduled_job_waits_and_says_why_after_a_failed_migration_without_rollback(stack, needs):
    stack.write(make_release_services(1, needs=needs))
    stack.deploy()
    stack.write(make_release_services(2, "false", needs))
    stack.run("stack", "deploy", "-f", stack.file, "--detach")
    time.sleep(30)
    refusal = stack.run("job", "run", "tick", "-n", stack.name, code=ExitCode.CONFLICT)
    assert "waits for " in refusal
    assert "migrate (0 of 1 completed)" in refusal
    assert "migrate (0 of 1 completed)" in stack.run("stack", "info", stack.name)
    assert "tick 2" not in STORY
    stack.write(make_release_services(2, needs=needs))
    stack.deploy()
    await_line("tick 2")


def test_a_run_that_is_due_during_the_migration_starts_after_it_once(stack):
    stack.write(
        {
            "migrate": service("sleep 9"),
            "tick": make_scheduled_service("sleep 999", "@every 4s", depends_on=AFTER_MIGRATION),
        }
    )
    stack.deploy()
    (run,) = wait_until(lambda: stack.get("/jobs/tick/runs")["runs"], 30, "a run")
    assert stack.get("/apps/migrate")["status"] == "completed"
    time.sleep(10)
    assert [each["id"] for each in stack.get("/jobs/tick/runs")["runs"]] == [run["id"]]
    assert "concurrency_policy is forbid" in stack.get("/jobs/tick")["skipped"]


@pytest.mark.parametrize("others", [{"web": make_server_service()}, {}], ids=["with-a-server", "alone"])
def test_a_scheduled_service_stops_starts_and_is_removed_with_its_stack(stack, others):
    for version in 1, 2:
        off = make_scheduled_service("tell off", deploy={"replicas": 0})
        stack.write({**others, "tick": make_scheduled_service(f"tell tick {version}"), "off": off})
        stack.deploy()
        assert list_new_lines() == {f"tick {version}"}
    assert "update" not in stack.diff()
    assert OFTEN in stack.run("stack", "info", stack.name)
    assert OFTEN in stack.run("stack", "export", stack.name)
    assert "tick 2" in stack.run("stack", "logs", stack.name)
    assert "tick 2" in stack.run("stack", "logs", stack.name, "tick")
    stack.run("stack", "rollback", stack.name)
    assert list_new_lines() == {"tick 1"}
    for words, version in (("start", stack.name), 1), (("restart", stack.name), 1), (("deploy", "-f", stack.file), 2):
        stack.run("stack", "stop", stack.name)
        assert (list_new_lines(), get_stack_info(stack)["status"]) == (set(), "scaled_down")
        stack.run("stack", *words)
        assert (list_new_lines(), get_stack_info(stack)["status"]) == ({f"tick {version}"}, "running")
    stack.run("stack", "rm", stack.name)
    assert (stack.get("/jobs")["jobs"], stack.run("stack", "ls", "-q")) == ([], "")


def test_a_stop_ends_the_run_in_progress(stack):
    stack.write({"tick": make_scheduled_service("tell begun; sleep 999")})
    stack.deploy()
    await_line("begun")
    stack.run("stack", "stop", stack.name)
    assert [run["status"] for run in stack.get("/jobs/tick/runs")["runs"]] == ["stopped"]


def test_scheduled_services_respect_only_profiles_and_pruning(stack):
    def deploy(*flags):
        stack.run("stack", "deploy", "-f", stack.file, *flags)
        return {
            job["name"]: stack.get(f"/jobs/{job['name']}")["spec"]["args"][-1] for job in stack.get("/jobs")["jobs"]
        }

    def write(version):
        extra = make_scheduled_service(version, "@yearly", profiles=["extra"])
        stack.write({"web": make_server_service(), "tick": make_scheduled_service(version, "@yearly"), "extra": extra})

    write("1")
    assert deploy() == {"tick": "1"}
    assert deploy("--profile", "extra") == {"tick": "1", "extra": "1"}
    write("2")
    assert deploy("--only", "web") == {"tick": "1", "extra": "1"}
    assert deploy("--only", "tick") == deploy("--force-recreate") == {"tick": "2", "extra": "1"}
    stack.write({"web": make_server_service()})
    assert deploy() == {}


@pytest.mark.parametrize("flags", [(), ("--only", "task")], ids=["all", "only"])
def test_adding_or_removing_a_schedule_converts_between_app_and_job(stack, flags):
    def list_names():
        return [[each["name"] for each in stack.get(f"/{kind}")[kind]] for kind in ("apps", "jobs")]

    stack.write({"web": make_server_service(), "task": make_server_service()})
    stack.deploy()
    for task, names in (
        (make_scheduled_service("true"), [["web"], ["task"]]),
        (make_server_service(), [["task", "web"], []]),
    ):
        stack.write({"web": make_server_service(), "task": task})
        stack.run("stack", "deploy", "-f", stack.file, *flags)
        assert list_names() == names
    stack.run("stack", "rollback", stack.name)
    assert list_names() == [["web"], ["task"]]


def test_the_advice_about_a_separate_job_works(stack):
    def plan(tag):
        stack.write({"web": {**make_server_service(), "image": f"busybox:{tag}"}})
        return " ".join(
            json.loads(stack.cluster.cli(1, "stack", "diff", "-f", stack.file, "-o", "json").stdout)["warnings"]
        )

    plan("local")
    stack.deploy()
    stack.run("job", "create", "-n", stack.name, "--name", "bill", "--image", "busybox:local", "--schedule", "@yearly")
    assert "job bill" not in plan("local")
    warning = plan("2")
    assert "job bill: still uses the replaced image busybox:local" in warning
    stack.run(*warning.split("`")[1].split()[1:])
    assert "job bill" not in plan("2")
    stack.run("job", "rm", "bill", "-n", stack.name)


def test_a_failed_deploy_of_a_stopped_stack_does_not_lose_the_schedule(stack):
    stack.write({"web": make_server_service(), "tick": make_scheduled_service("tell tick 1")})
    stack.deploy()
    stack.run("stack", "stop", stack.name)
    stack.write(
        {
            "web": make_server_service(),
            "broken": make_server_service("false"),
            "tick": make_scheduled_service("tell tick 2"),
        }
    )
    stack.deploy(code=1)
    stack.run("stack", "start", stack.name)
    assert list_new_lines() == {"tick 1"}
