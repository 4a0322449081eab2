"""Tests that `compose run` runs what the files describe, and does not change the deployed service."""

from pathlib import Path

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.sim.cluster.test_repeated_deploys import AFTER_MIGRATION, PROGRAMS, STORY, Stack, service
from tests.sim.cluster.test_scheduled_services import get_stack_info
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


async def show(process):
    """Print the variable RELEASE, and the files of configs and secrets."""
    paths = [Path(mount.source) for mount in process.spec.mounts if mount.kind == "bind"]
    files = [each for path in paths for each in ([path] if path.is_file() else path.rglob("*")) if each.is_file()]
    process.print(" ".join([process.spec.env.get("RELEASE", "-"), *sorted(each.read_text() for each in files)]))
    return 0


@pytest.fixture(scope="module")
def one_node(tmp_path_factory):
    programs = {**PROGRAMS, "show": show}
    with SimulatedCluster(nodes=1, programs=programs, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def stack(one_node, tmp_path):
    made = Stack(one_node, tmp_path, tmp_path.name.replace("_", "-").replace("--", "-")[5:])
    yield made
    one_node.cli(1, "stack", "rm", made.name)


def make_server_service(name, **keys):
    return service(f"tell {name}; sleep 99999", restart="always", **keys)


def compose_run(stack, *words, code=0):
    done = stack.cluster.cli(1, "compose", "-f", stack.file, "run", "--rm", *words)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def write_release(stack, release, **others):
    web = make_server_service("web", environment={"RELEASE": release}, configs=["settings"], secrets=["token"])
    (stack.folder / "token").write_text(f"token-{release}")
    contents = {"configs": {"settings": {"content": f"settings-{release}"}}, "secrets": {"token": {"file": "token"}}}
    stack.write({"web": web} | others, **contents)


def test_compose_run_does_not_change_the_deployed_stack(stack, monkeypatch, tmp_path_factory):
    def look():
        data = stack.get("/security/secrets"), stack.get("/config-files"), stack.get("/apps")
        return data, stack.run("stack", "export", stack.name), get_stack_info(stack)["last_deploy"]["number"]

    write_release(stack, "1")
    stack.deploy()
    before = look()
    write_release(stack, "2")
    assert compose_run(stack, "web", "show").stdout == "2 settings-2 token-2\n"
    assert (look(), STORY) == (before, ["web"])
    monkeypatch.chdir(stack.folder)
    assert stack.run("compose", "run", "-e", "RELEASE=3", "web", "show") == "3 settings-2 token-2\n"
    assert stack.run("stack", "run", "web", "show") == "1 settings-1 token-1\n"
    monkeypatch.chdir(tmp_path_factory.mktemp("empty"))
    assert stack.run("compose", "-p", stack.name, "run", "web", "show").startswith("1 settings-1 token-1\nnote: ")


def test_before_the_first_deploy_only_the_dependencies_start(stack):
    services = {
        "db": make_server_service("db", volumes=["data:/data"]),
        "migrate": service("tell migrated", depends_on=["db"]),
        "web": make_server_service("web", depends_on=AFTER_MIGRATION, profiles=["site"]),
        "other": make_server_service("other", volumes=["unused:/data"]),
    }
    stack.write(services, volumes={"data": None, "unused": None})
    assert compose_run(stack, "--no-deps", "web", "tell", "alone").stdout == "alone\n"
    assert compose_run(stack, "web", "tell", "command").stdout == "command\n"
    assert STORY == ["alone", "db", "migrated", "command"]
    assert (stack.count_running(), len(stack.get("/volumes")["volumes"])) == ({"db": 1, "migrate": 0}, 1)
    stack.deploy()
    assert STORY.count("db") == 1


def test_a_failed_dependency_keeps_the_command_from_running(stack):
    write_release(stack, "1")
    stack.deploy()
    web = make_server_service("web", depends_on=AFTER_MIGRATION, configs=["settings"])
    write_release(stack, "2", web=web, migrate=service("exit 3", configs=["settings"]))
    done = compose_run(stack, "web", "tell", "command", code=1)
    assert "the dependencies keep the deployed value of config-file settings, because web uses it" in done.stderr
    assert (STORY, [each["name"] for each in stack.get("/config-files")["config_files"]]) == (["web"], ["settings"])


def test_compose_run_accepts_a_scheduled_service_and_container_flags(stack):
    stack.write({"bill": service("tell billed; exit 4", **{"x-hivemind": {"schedule": "@yearly"}})})
    assert compose_run(stack, "bill", code=4).stdout == "billed\n"
    assert stack.get("/jobs")["jobs"] == []
    stack.deploy()
    assert stack.run("stack", "run", "-n", stack.name, "bill", code=4) == "billed\n"
    assert compose_run(stack, "--entrypoint", "tell 'a b'", "bill").stdout == "a b\n"
    flags = ("-l", "a=b", "-p", "28111:80", "-v", "extra:/extra", "--use-aliases")
    assert (
        compose_run(stack, "-d", "--name", "mine", *flags, "bill", "sh", "-c", "tell begun; sleep 999").stdout
        == "mine\n"
    )
    wait_until(lambda: "begun" in STORY, 30, "the container")
    app = stack.get("/apps/mine")
    assert (app["labels"], app["ports"][0]["host_port"], app["volumes"][0]["name"]) == ({"a": "b"}, 28111, "extra")
    stack.run("rm", "mine", "-n", stack.name)


@pytest.mark.parametrize(
    "words", [("nobody",), ("-e", "=", "web"), ("-P", "-p", "1:1", "web"), ("--entrypoint", "'", "web")]
)
def test_invalid_arguments_start_nothing(stack, words):
    stack.write({"db": make_server_service("db"), "web": make_server_service("web", depends_on=["db"])})
    compose_run(stack, *words, code=ExitCode.USAGE)
    assert stack.count_running() == {}


def test_a_node_without_the_route_for_compose_run_runs_the_deployed_service_with_a_warning(stack, monkeypatch):
    write_release(stack, "1")
    stack.deploy()
    write_release(stack, "2")
    monkeypatch.setattr("hivemind.deploying.one_off_container.path_part", lambda name: f"{name}/unknown")
    done = compose_run(stack, "web", "show")
    assert (done.stdout, "too old to run the files" in done.stderr) == ("1 settings-1 token-1\n", True)
