"""Tests the process engine's shims, and that tasks survive a daemon restart."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import psutil
import pytest
import trio

from runtime.engine.base import ContainerPort, ContainerSpec, Mount
from runtime.engine.errors import InvalidSpec, PathNotFound
from runtime.engine.process.engine import ProcessEngine
from runtime.engine.process.process_identity import ProcessIdentity, wait_for_exit
from runtime.engine.process.task_files import TaskFiles, TaskProcesses
from tests.support.waiting import wait_until, wait_until_async

pytestmark = pytest.mark.parametrize("bench", ["process"], indirect=True)

_DAEMON = """
import os, signal, sys, trio
from pathlib import Path
from runtime.engine.base import ContainerSpec
from runtime.engine.process.engine import ProcessEngine

async def main():
    engine = ProcessEngine(Path(sys.argv[1]), address="127.0.0.1")
    script = f"echo one; until [ -e {sys.argv[3]} ]; do sleep 0.05; done; echo two; exit 21"
    labels = {"hivemind.test": sys.argv[2]}
    engine_id = await engine.create(ContainerSpec(name="t", image="x", args=("sh", "-c", script), labels=labels))
    await engine.start(engine_id)
    os.kill(os.getpid(), signal.SIGKILL)

trio.run(main)
"""


def start_of(tmp_path: Path, engine_id: str) -> TaskProcesses:
    start = TaskFiles.load(tmp_path / "engine" / "tasks" / engine_id).start
    assert start is not None
    return start


@pytest.mark.slow
async def test_a_task_outlives_a_killed_daemon(bench: Any, tmp_path: Path) -> None:
    """The daemon is killed with SIGKILL right after the start. The output and the exit code are complete."""
    go_on = tmp_path / "go-on"
    killed = await trio.run_process(
        [sys.executable, "-c", _DAEMON, str(tmp_path / "engine"), bench.labels["hivemind.test"], str(go_on)],
        check=False,
    )
    assert killed.returncode == -signal.SIGKILL
    adopter = bench.reopen()
    async with adopter.events(bench.labels) as events:
        (state,) = await adopter.list(bench.labels)
        assert state.status == "running"
        go_on.touch()
        with trio.fail_after(60):
            assert (await anext(events)).exit_code == 21
    async with adopter.logs(state.engine_id) as lines:
        assert [line.text async for found in lines for line in found] == [b"one", b"two"]


async def test_a_task_dies_with_its_shim(bench: Any, tmp_path: Path) -> None:
    """The kernel kills the task of a killed shim, so that nothing runs unsupervised, and its status is dead."""
    engine_id = await bench.engine.create(bench.spec(args=("sleep", "1000")))
    await bench.engine.start(engine_id)
    start = start_of(tmp_path, engine_id)
    async with bench.engine.events(bench.labels) as events:
        os.kill(start.shim.pid, signal.SIGKILL)
        with trio.fail_after(60):
            event = await anext(events)
    assert (event.action, event.exit_code) == ("die", 137)
    state = await bench.engine.inspect(engine_id)
    assert (state.status, state.exit_code) == ("dead", 137)
    with trio.fail_after(60):
        await wait_for_exit(start.main)
    await bench.engine.start(engine_id)
    assert (await bench.engine.inspect(engine_id)).status == "running"


async def test_leftover_processes_end_with_their_task(bench: Any) -> None:
    """A daemonized grandchild in its own session is killed too."""
    spec = bench.spec("setsid sleep 1000 & echo $!; sleep 0.2; exit 0")
    async with bench.engine.events(bench.labels) as events:
        engine_id = await bench.engine.create(spec)
        await bench.engine.start(engine_id)
        with trio.fail_after(60):
            async for event in events:
                if event.action == "die":
                    break
    async with bench.engine.logs(engine_id) as lines:
        pid = int((await anext(lines))[0].text)
    # Until its new parent has taken note of its end, it is a zombie.
    await wait_until_async(lambda: _has_ended(pid), 60, "the end of the grandchild")


async def _has_ended(pid: int) -> bool:
    return not psutil.pid_exists(pid)


@pytest.fixture
def unrelated_process() -> Iterator[tuple[subprocess.Popen[bytes], ProcessIdentity]]:
    """A process that does not belong to the engine."""
    with subprocess.Popen(["sleep", "1000"]) as process:
        stat = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        yield process, ProcessIdentity(process.pid, int(stat[19]), boot_id)
        process.kill()


async def test_a_reused_pid_is_not_mistaken_for_the_task(bench: Any, tmp_path: Path, unrelated_process: Any) -> None:
    """The pid in the file now belongs to another process. The task counts as dead, and the process gets no signal."""
    process, actual = unrelated_process
    assert actual.alive()
    engine_id = await bench.engine.create(bench.spec("exit 0"))
    task = TaskFiles.load(tmp_path / "engine" / "tasks" / engine_id)
    stale = ProcessIdentity(actual.pid, actual.start_ticks - 1, actual.boot_id)
    other_boot = ProcessIdentity(actual.pid, actual.start_ticks, "another")
    for identity, status in ((stale, "dead"), (other_boot, "exited")):
        start = {"shim": identity, "main": identity, "started_at_s": 1.0}
        (task.folder / "shim.json").write_bytes(msgspec.json.encode(start))
        found = await bench.engine.inspect(engine_id)
        # The exit was caused by the reboot, not by the task.
        assert (found.status, found.interrupted) == (status, status == "exited")
        await bench.engine.stop(engine_id)
        await wait_for_exit(identity)
    assert process.poll() is None


@pytest.mark.parametrize("verb", ["stop", "kill", "remove"])
async def test_a_task_may_end_just_before_its_signal(
    bench: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    engine_id = await bench.engine.create(bench.spec("exec sleep 1000"))
    await bench.engine.start(engine_id)
    main, killpg = start_of(tmp_path, engine_id).main, os.killpg

    def end_first(group: int, number: int) -> None:
        killpg(group, signal.SIGKILL)
        wait_until(lambda: not psutil.pid_exists(main.pid), 60, "the shim to reap the task")
        killpg(group, number)

    monkeypatch.setattr(os, "killpg", end_first)
    await getattr(bench.engine, verb)(engine_id, **({"force": True} if verb == "remove" else {}))
    assert not main.alive()


async def test_ports_are_passed_in_the_environment(bench: Any, loopback: str) -> None:
    ports = (ContainerPort(container_port=80), ContainerPort(container_port=53, protocol="udp"))
    engine_id = await bench.engine.create(
        bench.spec("echo $PORT $HIVEMIND_PORT_80 $HIVEMIND_PORT_53 $HIVEMIND_ADDRESS; sleep 1000", ports=ports)
    )
    await bench.engine.start(engine_id)
    state = await bench.engine.inspect(engine_id)
    async with bench.engine.logs(engine_id, follow=True) as lines:
        words = (await anext(lines))[0].text.decode().split()
    assert words == [str(state.port_map[80]), str(state.port_map[80]), str(state.port_map[53]), loopback]
    assert state.address == loopback
    await bench.engine.stop(engine_id)
    with socket.create_server((loopback, state.port_map[80])):
        await bench.engine.start(engine_id)
        again = await bench.engine.inspect(engine_id)
    assert again.port_map[80] != state.port_map[80]
    assert again.port_map[53] == state.port_map[53]


async def test_the_whoami_image_serves_http(bench: Any) -> None:
    spec = bench.spec(image="hivemind/whoami:1", args=None, ports=(ContainerPort(container_port=80),))
    engine_id = await bench.engine.create(spec)
    await bench.engine.start(engine_id)
    async with bench.engine.logs(engine_id, follow=True) as lines:
        assert b"listening" in (await anext(lines))[0].text
    state = await bench.engine.inspect(engine_id)
    port = state.port_map[80]

    async def get(path: str) -> bytes:
        stream = await trio.open_tcp_stream(state.address, port)
        async with stream:
            request = f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
            await stream.send_all(request.encode())
            return b"".join([chunk async for chunk in stream])

    answer = (await get("/some/path?x=1")).decode()
    for line in (f"name: {spec.name}", f"hostname: {spec.name}", f"port: {port}", "path: /some/path?x=1"):
        assert f"\n{line}\n" in answer
    assert (await get("/health")).endswith(b"\r\n\r\nok\n")
    await bench.engine.stop(engine_id)
    assert (await bench.engine.inspect(engine_id)).exit_code == 0


async def test_the_daemons_environment_does_not_leak(bench: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HIVEMIND_JOIN_TOKEN", "secret")
    engine_id = await bench.engine.create(bench.spec("env; echo end; sleep 1000"))
    await bench.engine.start(engine_id)
    async with bench.engine.logs(engine_id, follow=True) as lines:
        texts: list[bytes] = []
        while b"end" not in texts:
            texts += [line.text for line in await anext(lines)]
    assert not [text for text in texts if b"secret" in text]


async def test_secrets_in_files_are_private(bench: Any, tmp_path: Path) -> None:
    engine_id = await bench.engine.create(bench.spec(env={"PASSWORD": "secret"}))
    await bench.engine.start(engine_id)
    folder = TaskFiles.load(tmp_path / "engine" / "tasks" / engine_id).folder
    modes = {name: oct((folder / name).stat().st_mode & 0o777) for name in ("spec.json", "run.json", "log")}
    assert modes == {"spec.json": "0o600", "run.json": "0o600", "log": "0o700"}


_FROM_A_THREAD = """
import subprocess, sys, threading
def fork():
    for _ in range(9):
        subprocess.Popen(sys.argv[1:])
    threading.Event().wait()
threading.Thread(target=fork).start()
"""


@pytest.mark.parametrize("limit", ["pids_limit", "memory_limit_bytes"])
async def test_limits_count_children_forked_by_threads(bench: Any, limit: str) -> None:
    """/proc lists a child under the thread that forked it, not under the main thread (proc_pid_task(5))."""
    holds = "import time; held = bytearray(20 << 20); time.sleep(1000)"
    argv = (sys.executable, "-c", _FROM_A_THREAD, sys.executable, "-c", holds)
    most = 8 if limit == "pids_limit" else 150 << 20
    assert await _get_exceeded_limit(bench, bench.spec(args=argv, **{limit: most})) == limit


@pytest.mark.slow
async def test_shared_memory_is_counted_once(bench: Any) -> None:
    """Redis forks to save its data, and servers fork their workers. Each shares its parent's pages until it writes."""
    script = """
import os, time
held = bytearray(b"x" * (80 << 20))
for _ in range(4):
    if os.fork() == 0:
        time.sleep(1)
        os._exit(0)
for _ in range(4):
    os.wait()
"""
    spec = bench.spec(args=(sys.executable, "-c", script), memory_limit_bytes=200 << 20)
    async with bench.engine.events(bench.labels) as events:
        engine_id = await bench.engine.create(spec)
        await bench.engine.start(engine_id)
        with trio.fail_after(60):
            async for event in events:
                if event.action == "die":
                    break
    state = await bench.engine.inspect(engine_id)
    assert (state.exit_code, state.oom_killed) == (0, False)


async def test_exceeding_the_process_limit_kills_the_task(bench: Any) -> None:
    spec = bench.spec("for i in 1 2 3 4 5 6 7 8 9; do sleep 1000 & done; wait", pids_limit=5)
    assert await _get_exceeded_limit(bench, spec) == "pids_limit"


async def _get_exceeded_limit(bench: Any, spec: ContainerSpec) -> str:
    """The name of the limit for which the task is killed."""
    async with bench.engine.events(bench.labels) as events:
        engine_id = await bench.engine.create(spec)
        await bench.engine.start(engine_id)
        with trio.fail_after(60):
            async for event in events:
                if event.action == "die":
                    break
    state = await bench.engine.inspect(engine_id)
    assert state.exit_code == 137
    if state.oom_killed:
        return "memory_limit_bytes"
    assert state.error == "more processes than its limit"
    return "pids_limit"


@pytest.mark.parametrize(
    "fields",
    [
        {"args": None},
        {"mounts": (Mount(kind="volume", source="v", target="/../../etc"),)},
        {"mounts": (Mount(kind="volume", source="v", target="/"),)},
        {"stop_signal": "SIGNOTHING"},
        {"user": "no-such-user"},
    ],
)
async def test_invalid_specs_are_rejected_at_creation(bench: Any, fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidSpec):
        await bench.engine.create(bench.spec(**fields))
    assert await bench.engine.list(bench.labels) == []


@pytest.mark.parametrize("fields", [{"mounts": (Mount(kind="bind", source="/no/such", target="/x"),)}])
async def test_invalid_specs_are_rejected_at_start(bench: Any, fields: dict[str, Any]) -> None:
    engine_id = await bench.engine.create(bench.spec(**fields))
    with pytest.raises(PathNotFound, match="/no/such"):
        await bench.engine.start(engine_id)


async def test_unknown_files_in_the_data_dir_are_left_alone(bench: Any, tmp_path: Path) -> None:
    """The engine starts despite an incomplete task directory or a file of another program."""
    kept = await bench.engine.create(bench.spec())
    tasks = tmp_path / "engine" / "tasks"
    (tasks / ".half").mkdir()
    (tasks / "foreign").mkdir()
    (tasks / "broken").mkdir()
    (tasks / "broken" / "spec.json").write_text("{")
    (tasks / "file").write_text("")
    engine = ProcessEngine(tmp_path / "engine", address="127.0.0.1")
    assert [state.engine_id for state in await engine.list({})] == [kept]
