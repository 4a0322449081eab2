"""Tests that deploy output is short on a terminal, repeats nothing in a pipe, and reports a failure once."""

import json
import time

import pytest
import trio

from runtime.health import sockets
from tests.sim.cluster import test_repeated_deploys, test_stack_history
from tests.sim.cluster.test_measured_states import inspect_sockets, listen
from tests.sim.cluster.test_repeated_deploys import AFTER_MIGRATION, service
from tests.support.screen import list_steps, run_at_terminal
from tests.support.simulated.cluster import current_node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
stack, blog = test_repeated_deploys.stack, test_stack_history.blog

ERROR = "relation exists"
CHECK = f"test $$MODE != bad || echo {ERROR}; test $$MODE != bad || exit 3"


@pytest.fixture
def faults():
    """While this list is not empty, the program `serve` crashes."""
    return []


@pytest.fixture
def one_node(simulate, monkeypatch, faults):
    async def serve(process):
        while not faults:  # noqa: ASYNC110
            await trio.sleep(1)
        return 4

    monkeypatch.setattr(sockets, "inspect_sockets", inspect_sockets)
    return simulate(nodes=1, programs={"listen": listen, "serve": serve})


def write_compose_file(stack, *, migrates, mode="good"):
    first = {"migrate": service(CHECK)} if migrates else {"api": service(f"{CHECK}; sleep 9999", restart="always")}
    more = {"restart": "always", **({"depends_on": AFTER_MIGRATION} if migrates else {})}
    check = "" if migrates else f"{CHECK}; "
    routes = {"x-hivemind": {"routes": [{"domain": "shop.example.com", "port": 80, "tls": "off"}]}}
    services = {
        **first,
        "web": service(f"{check}listen 80", **more, **routes),
        "worker": service(f"{check}sleep 9999", **more),
    }
    stack.write({name: {**each, "environment": {"MODE": f"${{MODE:-{mode}}}"}} for name, each in services.items()})


def capture_terminal_lines(stack, *words, code=0):
    returned, lines = run_at_terminal(words, stack.cluster.login_variables(1))
    assert returned == code, lines
    return lines


def assert_reported_once(text):
    text = " ".join(text.split())
    assert (text.count(ERROR), text.count("exited with code 3"), text.count("Next: ")) == (1, 1, 1), text


@pytest.mark.parametrize("migrates", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_a_terminal_gets_one_line_for_each_step_and_the_result(stack, migrates):
    write_compose_file(stack, migrates=migrates)
    for words in (("stack", "deploy", "-f", stack.file), ("env", "set", "MODE=new", "--stack", stack.name)):
        lines = capture_terminal_lines(stack, *words)
        assert len(lines) <= 10, lines
        assert list_steps(lines) == ["✔ Migrate"] * migrates + ["✔ Start", "✔ Check"], lines
        assert (lines[-2].endswith("succeeded."), lines[-1].startswith("http://shop.example.com")) == (True, True)
    for words in (("env", "set", "MODE=bad", "--stack", stack.name), ("stack", "wait", stack.name)):
        lines = capture_terminal_lines(stack, *words, code=1)
        assert len(lines) <= 15, lines
        assert_reported_once(" ".join(lines))
        assert "The site is serving. The change of MODE was discarded." in " ".join(" ".join(lines).split())
        assert list_steps(lines) == ["✘ Migrate" if migrates else "✘ Start", "✔ Rollback"], lines
        assert sum("migrate failed, which blocked web, worker" in line for line in lines) == migrates
    assert_reported_once(" ".join(capture_terminal_lines(stack, "stack", "info", stack.name)))


def test_the_steps_of_many_services_have_their_durations_and_a_few_lines(stack):
    web = service("sleep 9999", restart="always", depends_on=AFTER_MIGRATION)
    stack.write({"migrate": service("sleep 20"), **{f"web{number}": web for number in range(25)}})
    lines = capture_terminal_lines(stack, "stack", "deploy", "-f", stack.file)
    assert len(lines) <= 12, lines
    steps = stack.get(f"/stacks/{stack.name}/deploys/1")["steps"]
    assert [(each["name"], each["status"]) for each in steps] == [
        (it, "succeeded") for it in ("migrate", "start", "check")
    ]
    assert steps[0]["duration_seconds"] >= 20 > steps[1]["duration_seconds"]
    assert stack.get(f"/stacks/{stack.name}/history/1")["steps"] == steps


def freeze_soon(cluster, duration_s):
    """Let the node be silent for a while, without a reset of its connections, from 3 s after now."""

    async def freeze():
        await trio.sleep(3)
        thaw = await cluster.loop.hold_when_idle(lambda task: task.context.get(current_node) is cluster.node(1))
        await trio.sleep(duration_s)
        thaw()

    cluster.loop.call(cluster.loop.start_detached, freeze)


@pytest.fixture
def slow_stack(simulate, tmp_path):
    """A stack with a long migration. Without a seed, the node would take a long freeze for a jump of its clock."""
    made = test_repeated_deploys.Stack(simulate(nodes=1, seed=1), tmp_path, "shop")
    made.write({"migrate": service("sleep 10"), "web": service("sleep 9999", depends_on=AFTER_MIGRATION)})
    return made


@pytest.mark.parametrize(("silence_s", "notes"), [(2, 0), (5, 1), (15, 1)])
def test_a_terminal_gets_one_note_about_a_silent_node_and_keeps_watching(slow_stack, silence_s, notes):
    freeze_soon(slow_stack.cluster, silence_s)
    lines = capture_terminal_lines(slow_stack, "stack", "deploy", "-f", slow_stack.file)
    assert " ".join(lines).count(f"note: {slow_stack.cluster.node(1).url} is not responding") == notes, lines
    assert list_steps(lines) == ["✔ Migrate", "✔ Start", "✔ Check"], lines


def test_a_pipe_gets_no_note_about_a_silent_node(slow_stack):
    freeze_soon(slow_stack.cluster, 5)
    assert "not responding" not in slow_stack.deploy()


def test_a_terminal_gets_a_note_about_a_silent_node_during_a_git_build(blog):
    blog.push("one")
    freeze_soon(blog.cluster, 5)
    lines = capture_terminal_lines(
        blog, "stack", "deploy", "blog", "--repository", blog.git.url, "--variable", "GREETING=good"
    )
    assert " ".join(lines).count("is not responding") == 1, lines


def test_a_pipe_gets_no_line_twice_and_the_alerts_are_grouped(stack):
    write_compose_file(stack, migrates=False, mode="bad")
    failed = stack.deploy(code=1)
    assert_reported_once(failed)
    time.sleep(20)  # simulated, until each service has its alert
    alerts = [each for each in json.loads(stack.run("alert", "ls", "-o", "json")) if each["cause"]]
    assert (len(alerts), all("exited with code 3" in each["message"] for each in alerts)) == (3, True)
    for words in (("status",), ("alert", "ls")):
        assert stack.run(*words).count("exited with code 3") == 1
    stack.run("env", "set", "MODE=good", "--stack", stack.name)
    for text in (failed, stack.run("env", "set", "MODE=new", "--stack", stack.name)):
        lines = text.splitlines()
        assert len(lines) == len(set(lines)) <= 15, text


def test_the_services_that_wait_for_a_failed_migration_are_blocked(stack):
    write_compose_file(stack, migrates=True, mode="bad")
    lines = capture_terminal_lines(stack, "stack", "deploy", "-f", stack.file, code=1)
    assert len(lines) <= 15, lines
    assert_reported_once(" ".join(lines))
    info = stack.run("stack", "info", stack.name)
    assert_reported_once(info)
    assert (info.count("blocked"), "deploying" in info, "The site is down." in info) == (2, False, True), info
    for text in (info, stack.run("stack", "ls", "--no-trunc")):
        assert "deploy 1 failed: the migration migrate failed: exited with code 3" in text
        assert "has not taken effect" not in text


@pytest.mark.parametrize("is_rolled_back", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_a_later_crash_is_not_attributed_to_a_deploy_that_was_rolled_back(stack, faults, is_rolled_back):
    web = service("serve", restart="always", depends_on=AFTER_MIGRATION)
    stack.write({"migrate": service("true"), "web": web})
    stack.deploy()
    if is_rolled_back:
        stack.write({"migrate": service(f"echo {ERROR}; exit 3"), "web": {**web, "environment": {"MODE": "new"}}})
        stack.deploy(code=1)
    faults.append("corrupt file")
    wait_until(lambda: stack.get("/apps/web")["status"] == "failed", 120, "the crash", poll_s=5)
    found, info = stack.get(f"/stacks/{stack.name}"), stack.run("stack", "info", stack.name)
    assert (found["cause"], found["summary"]["headline"]) == (None, "Service web has failed.")
    assert ("exited with code 4" in info, "blocked" in info, ERROR in info) == (True, False, False), info
    assert info.count("Next: ") == 1, info


@pytest.mark.soak
def test_a_git_stack_shows_its_build_and_then_the_same_lines(blog):
    words = ("stack", "deploy", "blog", "--repository", blog.git.url, "--variable", "GREETING=good")
    blog.push("one")
    lines = capture_terminal_lines(blog, *words)
    assert list_steps(lines) == ["✔ Fetch", "✔ Build", "✔ Start", "✔ Check"], lines
    assert lines[-3].endswith("web; created volume data"), lines
    assert lines[-1] == "Deploy 1 of stack blog succeeded."
    blog.push("two", command=["sh", "-c", f"echo {ERROR}; exit 3"])
    assert_reported_once(" ".join(capture_terminal_lines(blog, *words, code=1)))
    assert_reported_once(" ".join(capture_terminal_lines(blog, "stack", "info", "blog")))
    blog.git.push("A typo", {"compose.yaml": "services: ["})
    text = " ".join(capture_terminal_lines(blog, *words, code=1))
    assert (text.count("compose.yaml: line"), "Nothing was deployed." in text) == (1, True), text
    assert (blog.stack["cause"]["stage"], blog.stack["summary"]["headline"]) == ("config", "The build failed.")
    assert blog.stack["cause"]["alerts"] == ["pipeline-failed.blog-IN-blog"]
    capture_terminal_lines(blog, "stack", "info", "blog")
