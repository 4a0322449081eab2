"""Tests the CLI against real daemons: exit codes, output and the stored token."""

import fcntl
import json
import os
import pty
import re
import signal
import stat
import struct
import subprocess
import termios
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
import yaml

from tests.support import forked
from tests.support.addresses import free_addresses, refusing_server
from tests.support.apps import containers, delete, deploy, wait_running
from tests.support.cluster import PROGRAM, Cluster, clean_environment
from tests.support.leaders import catch_up
from tests.support.waiting import wait_until


def hivemind(cluster: Cluster, home: Path, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Runs the command line as a user with an empty home directory."""
    env = {**clean_environment(), "HOME": str(home), "HIVEMIND_SERVER": cluster.node(2).url, **environment}
    return forked.run_text([*PROGRAM, *arguments], env)


Asked = tuple[list[str], dict[str, str]]


@pytest.fixture(scope="module")
def exec_command(three: Cluster) -> Iterator[Asked]:
    """The command line and environment of `container exec`, through a node on which the container does not run."""
    deploy(three, 1, {"name": "box", "image": "x", "command": ["sleep", "600"], "replicas": 1})
    catch_up(three)
    (container,) = containers(three, 1, "box")
    other = next(node for node in three.nodes if node.name != container["node_id"])
    env = {
        **clean_environment(),
        "HIVEMIND_SERVER": other.url,
        "HIVEMIND_USERNAME": "admin",
        "HIVEMIND_PASSWORD": three.admin_password,
    }
    yield [*PROGRAM, "container", "exec"], {**env, "CONTAINER": container["id"]}
    delete(three, 1, "box")


def run_in(asked: Asked, *command: str, stdin: bytes | None = None) -> tuple[int, bytes, bytes]:
    argv, env = asked
    flags = ["-i"] if stdin is not None else []
    done = forked.run([*argv, *flags, env["CONTAINER"], *command], env, stdin or b"")
    return done.returncode, done.stdout, done.stderr


def test_a_forgotten_password_can_be_reset_with_access_to_a_data_dir(three: Cluster, tmp_path: Path) -> None:
    with three.client(1) as client:
        body = {"username": "sue", "password": "forgotten-1", "role": "admin"}
        assert client.post("/api/users", json=body).status_code == 201
    reset = ("admin", "reset-password", "--data-dir", str(three.node(3).data_dir), "--user")
    done = hivemind(three, tmp_path, *reset, "sue")
    assert done.returncode == 0, done.stderr
    password = done.stdout.split()[-1]
    catch_up(three)
    assert hivemind(three, tmp_path, "login", "--username", "sue", "--password", "forgotten-1").returncode == 4
    assert hivemind(three, tmp_path, "login", "--username", "sue", "--password", password).returncode == 0
    audit = json.loads(hivemind(three, tmp_path, "audit", "-o", "json").stdout)
    assert ("admin reset-password", "done") in {(record["action"], record["outcome"]) for record in audit}

    unknown_user = hivemind(three, tmp_path, *reset, "bob")
    assert unknown_user.returncode == 1
    assert "there is no user 'bob'; the admins are: admin, sue" in unknown_user.stderr
    with three.client(1) as client:
        assert client.delete("/api/users/sue").status_code == 200


class TestExitCodes:
    def test_a_connection_error_exits_3(self, three: Cluster, tmp_path: Path) -> None:
        unused = free_addresses(1, (4483,))[0]
        done = hivemind(three, tmp_path, "node", "ls", "--server", f"http://{unused}:4483")
        assert done.returncode == 3
        assert unused in done.stderr
        assert "Traceback" not in done.stderr

    def test_an_authentication_error_exits_4(self, three: Cluster, tmp_path: Path) -> None:
        done = hivemind(three, tmp_path, "node", "ls")
        assert done.returncode == 4
        assert "hivemind login" in done.stderr
        done = hivemind(three, tmp_path, "login", "--password", "wrong")
        assert done.returncode == 4
        assert "wrong" in done.stderr
        assert not (tmp_path / ".hivemind/token").exists()

    def test_a_permission_error_exits_5(self, three: Cluster, tmp_path: Path) -> None:
        with three.client(1) as client:
            answer = client.post("/api/auth/api-keys", json={"name": "look", "role": "viewer"})
            key = answer.json()["data"]["key"]
        catch_up(three)
        done = hivemind(three, tmp_path, "app", "deploy", "--name", "x", "--image", "y", "--detach", HIVEMIND_TOKEN=key)
        assert done.returncode == 5
        assert "operator" in done.stderr
        assert hivemind(three, tmp_path, "node", "ls", HIVEMIND_TOKEN=key).returncode == 0

    def test_not_found_exits_6_conflict_7_usage_2_and_other_errors_1(self, three: Cluster) -> None:
        assert three.cli(1, "app", "info", "nothing").returncode == 6
        assert three.cli(1, "node", "info", "nothing").returncode == 6
        deploy = ("app", "deploy", "--name", "twice", "--image", "sleeper", "--detach", "--replicas", "0")
        assert three.cli(1, *deploy).returncode == 0
        again = three.cli(3, *deploy)
        assert again.returncode == 7
        assert "already exists" in again.stderr
        assert three.cli(1, "app", "scale", "twice", "many").returncode == 2
        assert three.cli(1, "app", "deploy", "--name", "x").returncode == 2
        assert three.cli(1, "nonsense").returncode == 2
        bad = three.cli(1, "app", "deploy", "--name", "Bad Name", "--image", "x")
        assert bad.returncode == 2
        assert "name" in bad.stderr
        assert three.cli(1, "app", "delete", "twice").returncode == 0


class TestSession:
    def test_login_stores_a_private_token_and_logout_revokes_it(self, three: Cluster, tmp_path: Path) -> None:
        done = hivemind(three, tmp_path, "login", "--username", "admin", "--password", three.admin_password)
        assert done.returncode == 0, done.stderr
        kept = tmp_path / ".hivemind/token"
        assert stat.S_IMODE(kept.stat().st_mode) == 0o600
        token = kept.read_text().strip()
        assert token not in done.stdout
        assert hivemind(three, tmp_path, "node", "ls").returncode == 0
        other = hivemind(three, tmp_path, "app", "ls", HIVEMIND_SERVER=three.node(3).url)
        assert other.returncode == 0
        assert hivemind(three, tmp_path, "logout").returncode == 0
        assert not kept.exists()
        assert hivemind(three, tmp_path, "node", "ls", "--token", token).returncode == 4


class TestOutput:
    @pytest.mark.parametrize(
        "command",
        ["cluster status", "node ls", "node info {node}"],
    )
    def test_output_is_json_yaml_or_a_table(self, three: Cluster, command: str) -> None:
        words = command.format(node=three.node(1).name).split()

        def run(*options: str) -> str:
            done = three.cli(2, *words, *options)
            assert done.returncode == 0, done.stderr
            return done.stdout

        def are_alike() -> bool:
            return bool(
                _describe_json_shape(json.loads(run("--output", "json")))
                == _describe_json_shape(yaml.safe_load(run("-o", "yaml")))
            )

        # What they show may change between them.
        wait_until(are_alike, 30, "the same fields in JSON and YAML")
        assert run().strip()

    def test_the_token_command_prints_only_the_join_token(self, three: Cluster) -> None:
        done = three.cli(3, "cluster", "token")
        assert done.returncode == 0
        assert done.stdout.startswith("hm1.")
        assert done.stdout.count("\n") == 1
        assert done.stderr == ""

    def test_version_prints_the_version(self, three: Cluster) -> None:
        assert three.cli(1, "version").stdout.count(".") == 2


def _describe_json_shape(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _describe_json_shape(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_describe_json_shape(item) for item in value]
    return type(value).__name__ if not isinstance(value, int | float) else "number"


class TestWait:
    def test_wait_exits_0_when_all_are_ready(self, three: Cluster) -> None:
        assert three.cli(2, "wait", "--nodes", "3", "--timeout", "50").returncode == 0

    def test_wait_exits_1_with_the_missing_condition(self, three: Cluster, tmp_path: Path) -> None:
        done = three.cli(2, "wait", "--nodes", "4", "--timeout", "3")
        assert done.returncode == 1
        assert "3 of 4 nodes are ready" in done.stderr
        unused = free_addresses(1, (4483,))[0]
        done = hivemind(three, tmp_path, "wait", "--timeout", "1", "--server", f"http://{unused}:4483")
        assert done.returncode == 1
        assert unused in done.stderr


class TestApps:
    def test_app_lifecycle(self, three: Cluster, tmp_path: Path) -> None:
        """Deploys an app, reads its logs and events, then scales, restarts and deletes it."""
        script = "echo hello from this replica; sleep 1000"
        spec = tmp_path / "app.yaml"
        spec.write_text(yaml.safe_dump({"image": "sh", "command": ["sh", "-c", script]}))
        done = three.cli(2, "app", "deploy", "--file", str(spec), "--name", "life", "--replicas", "3")
        assert done.returncode == 0, done.stderr
        assert len([c for c in containers(three, 2, "life") if c["status"] == "running"]) == 3
        catch_up(three)
        listed = json.loads(three.cli(3, "app", "ls", "-o", "json").stdout)
        # `box` is that of the fixture.
        assert [(app["name"], app["replicas"]) for app in listed if app["name"] != "box"] == [("life", 3)]

        def greetings() -> int:
            return three.cli(1, "app", "logs", "life").stdout.count("hello from this replica")

        wait_until(lambda: greetings() == 3, 30, "a line of each replica")
        assert three.cli(1, "app", "scale", "life", "5").returncode == 0
        assert len(json.loads(three.cli(1, "app", "info", "life", "-o", "json").stdout)["containers"]) == 5
        before = {item["id"] for item in containers(three, 1, "life")}
        assert three.cli(3, "app", "restart", "life").returncode == 0
        done = three.cli(3, "events", "--types", "container_created", "--resources", "app/life", "-o", "json")
        assert done.returncode == 0, done.stderr
        events = [json.loads(line) for line in done.stdout.splitlines()]
        assert len(events) >= 5
        assert {event["type"] for event in events} == {"container_created"}
        since = three.cli(1, "events", "--since", events[-1]["id"], "-o", "json")
        assert events[-1]["id"] not in since.stdout
        wait_running(three, 1, "life", 5)
        assert len(before) == 5
        assert three.cli(2, "app", "delete", "life").returncode == 0
        assert three.cli(2, "app", "info", "life").returncode == 6

    def test_a_failed_update_shows_the_log_of_its_replica(self, three: Cluster) -> None:
        assert three.cli(1, "app", "deploy", "--name", "worse", "--image", "x", "--", "sleep", "600").returncode == 0
        said = "echo started; echo no such table >&2; exit 3"
        done = three.cli(2, "app", "update", "worse", "--restart", "no", "--", "sh", "-c", said)
        assert done.returncode == 1
        assert "started\nno such table\n" in done.stderr
        (replica,) = re.findall("hivemind container logs (.+)", done.stderr)
        wait_running(three, 3, "worse", 1)
        wait_until(lambda: replica not in {item["id"] for item in containers(three, 3, "worse")}, 60, "its removal")
        logs = three.cli(3, "container", "logs", replica)
        assert (logs.returncode, logs.stdout, logs.stderr) == (0, "started\n", "no such table\n")
        assert three.cli(3, "app", "delete", "worse").returncode == 0

    def test_a_deploy_that_cannot_be_placed_shows_the_reason_and_exits_1(self, three: Cluster) -> None:
        command = ("app", "deploy", "--name", "huge", "--image", "x", "--cpu", "500", "--timeout", "3")
        done = three.cli(1, *command)
        assert done.returncode == 1
        assert "huge is not ready after 3 s" in done.stderr
        assert three.cli(1, "app", "delete", "huge").returncode == 0

    def test_a_deploy_whose_replica_exits_names_the_command_for_its_logs(self, three: Cluster) -> None:
        command = ("app", "deploy", "--name", "ends", "--image", "x", "--restart", "no", "--timeout", "50")
        done = three.cli(1, *command, "--", "sh", "-c", "exit 3")
        assert done.returncode == 1
        assert "Next: `hivemind logs ends`" in done.stderr
        assert three.cli(1, "app", "delete", "ends").returncode == 0

    def test_a_deploy_waits_for_health_and_an_update_that_fits_no_node_fails_at_once(
        self, three: Cluster, tmp_path: Path
    ) -> None:
        healthy, said = tmp_path / "healthy", f"sleep 1.5; touch {tmp_path}/healthy; exec sleep 600"
        check = ["--health-command", f"test -e {healthy}", "--health-interval", "250ms", "--health-start-period", "30s"]
        done = three.cli(2, "app", "deploy", "--name", "slow", "--image", "x", *check, "--", "sh", "-c", said)
        assert done.returncode == 0, done.stderr
        assert healthy.exists()
        (before,) = containers(three, 2, "slow")
        assert before["health"]["status"] == "healthy"

        # This must not wait for the progress deadline of 10 minutes: `cli` has a timeout of two.
        done = three.cli(2, "app", "update", "slow", "--cpu", "500")
        assert done.returncode == 1
        assert "the others never will: no node fits: 3 nodes lack cpu (need 500 cores)" in done.stderr
        assert [item["id"] for item in containers(three, 2, "slow")] == [before["id"]]
        delete(three, 2, "slow")

    def test_a_blue_green_update_and_its_rollback_return_while_the_other_replica_stands_by(
        self, three: Cluster
    ) -> None:
        def standby() -> dict[str, bool]:
            with three.client(3) as client:
                found = client.get("/api/apps/blue?consistent=true").json()["data"]["containers"]
            assert {item["status"] for item in found} == {"running"}
            return {item["id"]: item["standby"] for item in found}

        assert three.cli(1, "app", "deploy", "--name", "blue", "--image", "x", "--", "sleep", "600").returncode == 0
        (old,) = (item["id"] for item in containers(three, 1, "blue"))
        done = three.cli(2, "app", "update", "blue", "--image", "y", "--strategy", "blue-green", "--keep-old", "1h")
        assert done.returncode == 0, done.stderr
        (new,) = standby().keys() - {old}
        assert standby() == {old: True, new: False}
        assert three.cli(3, "app", "rollback", "blue").returncode == 0
        assert standby() == {old: False, new: True}
        canary = ("--strategy", "canary", "--promotion", "manual", "--detach")
        assert three.cli(1, "app", "update", "blue", "--image", "z", *canary).returncode == 0
        done = three.cli(2, "app", "rollback", "blue")
        assert done.returncode == 0, done.stderr
        assert standby().keys() == {old}
        delete(three, 1, "blue")


class TestContainerExec:
    def test_output_and_exit_code_are_those_of_the_command(self, exec_command: Asked) -> None:
        assert run_in(exec_command, "sh", "-c", "echo out; echo err >&2; exit 7") == (7, b"out\n", b"err\n")
        # Without -i, the command gets an empty standard input.
        assert run_in(exec_command, "cat") == (0, b"", b"")

    def test_binary_input_is_forwarded_completely(self, exec_command: Asked) -> None:
        data = bytes(range(256)) * 4096
        code, out, _ = run_in(exec_command, "cat", stdin=data)
        assert (code, out == data) == (0, True)

    def test_errors_have_the_exit_codes_of_the_cli(self, exec_command: Asked) -> None:
        argv, env = exec_command
        # The command line uses the first server that answers.
        with refusing_server() as first:
            servers = f"http://{first},{env['HIVEMIND_SERVER']}"
            missing = run_in((argv, {**env, "HIVEMIND_SERVER": servers, "CONTAINER": "nobody.1.0"}), "true")
        assert (missing[0], b"there is no container" in missing[2]) == (6, True)
        no_terminal = [*argv, "-t", env["CONTAINER"]]
        flagged = subprocess.run(no_terminal, env=env, stdin=subprocess.DEVNULL, capture_output=True)
        assert (flagged.returncode, b"--tty needs a terminal" in flagged.stderr) == (2, True)

    def test_a_terminal_forwards_its_size_and_keys(self, exec_command: Asked) -> None:
        argv, env = exec_command
        master, slave = pty.openpty()
        resize_terminal(slave, 33, 101)
        before = termios.tcgetattr(slave)
        running = subprocess.Popen(
            [*argv, "-it", env["CONTAINER"], "sh"],
            env=env,
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
        )
        try:
            os.write(master, b"stty size; echo ready-$((1+1))\n")
            assert "33 101" in read_until(master, "ready-2")
            resize_terminal(slave, 44, 55)
            os.kill(running.pid, 28)
            wait_for_size(master, "44 55")
            # Ctrl-C interrupts the remote command, not the command line.
            os.write(master, b"sh -c 'echo asleep-$((1+2)); exec sleep 100'\n")
            read_until(master, "asleep-3")
            os.write(master, b"\x03")
            os.write(master, b"echo still-$((2+2)); exit 5\n")
            read_until(master, "still-4")
            assert running.wait(30) == 5
            assert termios.tcgetattr(slave) == before
        finally:
            running.kill()
            running.wait()
            os.close(master)
            os.close(slave)


def resize_terminal(fd: int, rows: int, columns: int) -> None:
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))


def read_until(fd: int, text: str, timeout_s: float = 30.0) -> str:
    seen, deadline_s = "", time.monotonic() + timeout_s
    os.set_blocking(fd, False)
    while text not in seen:
        assert time.monotonic() < deadline_s, seen
        try:
            seen += os.read(fd, 4096).decode(errors="replace")
        except BlockingIOError:
            time.sleep(0.02)
    return seen


def wait_for_size(fd: int, size: str) -> None:
    """Waits until the command sees the new size, which takes a moment."""
    for number in range(200):
        os.write(fd, f"stty size; echo asked-$(({number}+0))-\n".encode())
        if size in read_until(fd, f"asked-{number}-"):
            return
        time.sleep(0.1)
    raise AssertionError(f"the command's terminal never had size {size}")


def test_an_app_is_updated_from_a_file_and_info_prints_such_a_file(three: Cluster, tmp_path: Path) -> None:
    spec, printed = tmp_path / "spec.yaml", tmp_path / "printed.yaml"
    spec.write_text("name: filed\nimage: x\ncommand: [sleep, '600']\nenv: [MODE=0755]\nrestart: on-failure:9\n")

    def run(*arguments: str) -> str:
        done = three.cli(1, "app", *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert "deployed successfully" in run("deploy", "-f", str(spec))
    printed.write_text(run("info", "filed", "-o", "yaml"))
    for file in (spec, printed):
        assert "unchanged" in run("deploy", "-f", str(file))
    assert "Deployment completed" in run("update", "filed", "--replicas", "2")
    assert "unchanged" in run("update", "filed", "--replicas", "2")
    run("update", "filed", "--replicas", "1")
    printed.write_text(run("export", "filed"))
    assert "image_digest" not in printed.read_text()
    assert run("diff", "filed", "-f", str(printed)) == run("diff", "filed", "-f", str(spec)) == ""
    spec.write_text(spec.read_text().replace("0755", "0644"))
    plan = run("plan", "-f", str(spec))
    assert all(part in plan for part in ("-  MODE: '0755'\n", "+  MODE: '0644'\n", "would be placed"))
    assert "Deployment completed" in run("deploy", "-f", str(spec))
    assert [row["spec"]["env"]["MODE"] for row in json.loads(run("history", "filed", "-o", "json"))] == ["0644", "0755"]
    delete(three, 1, "filed")


def test_a_one_off_app_is_deleted_when_the_cli_is_terminated(three: Cluster, exec_command: Asked) -> None:
    """As CI systems do with jobs that take too long."""
    command = [*PROGRAM, "run", "--rm", "--name", "once", "busybox", "sh", "-c", "echo started; sleep 1000"]
    with subprocess.Popen(command, env=exec_command[1], stdout=subprocess.PIPE, text=True) as running:
        assert running.stdout is not None
        line = running.stdout.readline()
        running.terminate()
        assert (line, running.wait(60)) == ("started\n", 130)
    catch_up(three)
    assert three.cli(1, "app", "info", "once").returncode == 6


def test_a_port_of_a_container_is_forwarded_from_a_machine_outside_the_cluster(
    three: Cluster, exec_command: Asked
) -> None:
    deploy(three, 1, {"name": "who", "image": "hivemind/whoami", "ports": [{"container_port": 80}], "replicas": 1})
    catch_up(three)
    _, env = exec_command
    command = [*PROGRAM, "port-forward", "deploy/who", ":80"]
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True) as forwarding:
        try:
            assert forwarding.stdout is not None
            line = forwarding.stdout.readline()
            address = line.split()[2]

            def answer(path: str) -> str:
                return httpx2.get(f"http://{address}/{path}", timeout=20, trust_env=False).text

            # The program runs, but may not listen yet.
            wait_until(lambda: "path: /one" in answer("one"), 60, "an answer", errors=(httpx2.TransportError,))
            assert "path: /two" in answer("two")
        finally:
            forwarding.send_signal(signal.SIGINT)
            code = forwarding.wait(60)
    assert (line.endswith("to port 80 of who\n"), code) == (True, 0)
    delete(three, 1, "who")
