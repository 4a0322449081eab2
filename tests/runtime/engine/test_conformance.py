"""Tests that every engine fulfils the contract of `runtime.engine.base.Engine`."""

import os
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from runtime.container_access import LogLine
from runtime.engine.base import ContainerPort, ContainerState, Engine, EngineEvent, LogRotation, Mount
from runtime.engine.errors import (
    ContainerNotFound,
    ContainerNotRunning,
    ContainerRunning,
    EngineError,
    InvalidSpec,
    NameConflict,
    VolumeInUse,
    VolumeNotFound,
)
from tests.support.addresses import refusing_server

_TIMEOUT_S = 60


@pytest.fixture(autouse=True)
async def deadline() -> AsyncIterator[None]:
    with trio.fail_after(200):
        yield


async def run_to_end(engine: Engine, spec: Any) -> ContainerState:
    async with engine.events(spec.labels) as events:
        engine_id = await engine.create(spec)
        await engine.start(engine_id)
        await next_action(events, "die")
    return await engine.inspect(engine_id)


async def next_action(events: AsyncIterator[EngineEvent], action: str) -> EngineEvent:
    with trio.fail_after(_TIMEOUT_S):
        async for event in events:
            if event.action == action:
                return event
    raise AssertionError("the events ended")


async def read_logs(engine: Engine, engine_id: str, **options: Any) -> list[LogLine]:
    async with engine.logs(engine_id, **options) as lines:
        return [line async for found in lines for line in found]


async def test_info_describes_the_machine(bench: Any) -> None:
    info = await bench.engine.info()
    assert info.name == bench.engine.name
    assert info.cpu_cores >= 1
    assert info.memory_bytes > 100 * 1024 * 1024


async def test_container_lifecycle(bench: Any) -> None:
    engine, spec = bench.engine, bench.spec()
    await engine.ensure_image(spec.image)
    engine_id = await engine.create(spec)
    created = await engine.inspect(engine_id)
    assert (created.status, created.exit_code, created.pid, created.address) == ("created", None, None, None)
    assert (created.name, created.image, created.labels) == (spec.name, spec.image, spec.labels)

    await engine.start(engine_id)
    running = await engine.inspect(engine_id)
    assert running.status == "running"
    assert running.pid
    assert running.started_at_s >= created.created_at_s
    await engine.start(engine_id)
    assert (await engine.inspect(engine_id)).pid == running.pid
    assert (await engine.inspect(spec.name)).engine_id == engine_id

    await engine.stop(engine_id)
    stopped = await engine.inspect(engine_id)
    assert stopped.status == "exited"
    assert stopped.finished_at_s >= running.started_at_s
    await engine.stop(engine_id)

    await engine.remove(engine_id)
    with pytest.raises(ContainerNotFound):
        await engine.inspect(engine_id)


@pytest.mark.parametrize("code", [0, 1, 42])
async def test_the_exit_code_is_reported(bench: Any, code: int) -> None:
    state = await run_to_end(bench.engine, bench.spec(f"exit {code}"))
    assert (state.status, state.exit_code, state.oom_killed) == ("exited", code, False)


async def test_stop_lets_the_container_clean_up(bench: Any) -> None:
    spec = bench.spec("trap 'echo bye; exit 5' TERM; echo ready; while :; do sleep 0.05; done", stop_grace_s=15.0)
    engine_id = await bench.engine.create(spec)
    await bench.engine.start(engine_id)
    async with bench.engine.logs(engine_id, follow=True) as lines:
        assert (await anext(lines))[0].text == b"ready"
    await bench.engine.stop(engine_id)
    assert (await bench.engine.inspect(engine_id)).exit_code == 5
    lines = await read_logs(bench.engine, engine_id)
    assert [line.text for line in lines if line.stream == "stdout"] == [b"ready", b"bye"]


async def test_a_long_line_is_not_split(bench: Any) -> None:
    """Docker splits it into pieces of 16 KiB, and a pipe holds 64 KiB."""
    state = await run_to_end(bench.engine, bench.spec("yes 12345678 | head -c 100000 | tr -d '\\n'; echo; echo short"))
    lines = await read_logs(bench.engine, state.engine_id)
    assert [len(line.text) for line in lines] == [88_889, 5]
    for tail in (1, 2, 3):
        assert await read_logs(bench.engine, state.engine_id, tail=tail) == lines[-tail:]


@pytest.mark.slow
async def test_a_command_that_times_out_is_killed_with_its_children(bench: Any) -> None:
    """A regression: each health check that timed out left a process behind, until the container could start no more."""
    engine_id = await bench.engine.create(bench.spec("sleep 600"))
    await bench.engine.start(engine_id)
    with pytest.raises(TimeoutError):
        await bench.engine.exec(engine_id, ["sh", "-c", "sleep 4321 & sleep 4321"], timeout_s=1)
    script = "cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\\0' ' ' | grep -o 'sleep 432[1]' | wc -l"
    left = await bench.engine.exec(engine_id, ["sh", "-c", script], timeout_s=_TIMEOUT_S)
    assert left.output == b"0\n"


async def test_stop_uses_a_custom_signal(bench: Any) -> None:
    spec = bench.spec("trap 'exit 6' USR1; echo ready; while :; do sleep 0.05; done")
    engine_id = await bench.engine.create(spec)
    await bench.engine.start(engine_id)
    async with bench.engine.logs(engine_id, follow=True) as lines:
        await anext(lines)
    await bench.engine.stop(engine_id, signal="SIGUSR1", grace_s=15)
    assert (await bench.engine.inspect(engine_id)).exit_code == 6


@pytest.mark.slow
async def test_stop_kills_after_the_grace_period(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec("trap '' TERM; echo deaf; while :; do sleep 0.05; done"))
    await bench.engine.start(engine_id)
    async with bench.engine.logs(engine_id, follow=True) as lines:
        await anext(lines)
    started_s = trio.current_time()
    await bench.engine.stop(engine_id, grace_s=1)
    assert trio.current_time() - started_s > 0.5
    assert (await bench.engine.inspect(engine_id)).exit_code == 137


async def test_kill_ends_a_running_container(bench: Any) -> None:
    async with bench.engine.events(bench.labels) as events:
        engine_id = await bench.engine.create(bench.spec())
        await bench.engine.start(engine_id)
        await bench.engine.kill(engine_id)
        assert (await next_action(events, "die")).exit_code == 137
    with pytest.raises(ContainerNotRunning):
        await bench.engine.kill(engine_id)


async def test_a_stopped_container_starts_again(bench: Any) -> None:
    engine_id = (await run_to_end(bench.engine, bench.spec("echo once; exit 3"))).engine_id
    async with bench.engine.events(bench.labels) as events:
        await bench.engine.start(engine_id)
        assert (await next_action(events, "die")).exit_code == 3
    assert [line.text for line in await read_logs(bench.engine, engine_id)] == [b"once", b"once"]


async def test_removing_a_running_container_needs_force(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec())
    await bench.engine.start(engine_id)
    with pytest.raises(ContainerRunning):
        await bench.engine.remove(engine_id)
    await bench.engine.remove(engine_id, force=True)
    with pytest.raises(ContainerNotFound):
        await bench.engine.remove(engine_id, force=True)


@pytest.mark.slow
async def test_logs_support_tail_since_and_until(bench: Any) -> None:
    script = "echo one; echo two >&2; until [ -e ./go ]; do sleep 0.05; done; echo three; printf four"
    engine_id = await bench.engine.create(bench.spec(script, workdir="/"))
    await bench.engine.start(engine_id)
    async with bench.engine.logs(engine_id, follow=True) as batches:
        lines = await anext(batches)
        while len(lines) < 2:
            lines += await anext(batches)
        # The engine sets the times when it reads the lines, which can be later than they were written.
        await trio.sleep(0.5)
        await bench.engine.exec(engine_id, ["touch", "./go"], timeout_s=_TIMEOUT_S)
        async for found in batches:
            lines += found
    lines = await read_logs(bench.engine, engine_id)
    assert {(line.stream, line.text) for line in lines} == {
        ("stdout", b"one"),
        ("stderr", b"two"),
        ("stdout", b"three"),
        ("stdout", b"four"),
    }
    assert [line.text for line in await read_logs(bench.engine, engine_id, tail=2)] == [b"three", b"four"]
    assert await read_logs(bench.engine, engine_id, tail=0) == []
    middle_s = lines[2].timestamp_s - 0.2
    later = await read_logs(bench.engine, engine_id, since_s=middle_s)
    assert [line.text for line in later] == [b"three", b"four"]
    sooner = await read_logs(bench.engine, engine_id, until_s=middle_s)
    assert {line.text for line in sooner} == {b"one", b"two"}


@pytest.mark.slow
async def test_logs_follow_until_the_end(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec("for i in 1 2 3; do echo $i; sleep 0.2; done"))
    await bench.engine.start(engine_id)
    with trio.fail_after(_TIMEOUT_S):
        lines = await read_logs(bench.engine, engine_id, follow=True)
    assert [line.text for line in lines] == [b"1", b"2", b"3"]


async def test_logs_rotate(bench: Any) -> None:
    rotation = LogRotation(max_bytes=20_000, max_files=2)
    script = "i=0; while [ $i -lt 3000 ]; do echo line $i; i=$((i+1)); done"
    state = await run_to_end(bench.engine, bench.spec(script, log_rotation=rotation))
    lines = await read_logs(bench.engine, state.engine_id)
    assert lines[-1].text == b"line 2999"
    assert 100 < len(lines) < 2900


@pytest.mark.slow
async def test_stats_report_cpu_and_memory(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec("while :; do :; done", memory_limit_bytes=64 * 1024 * 1024))
    with pytest.raises(ContainerNotRunning):
        await bench.engine.stats(engine_id)
    await bench.engine.start(engine_id)
    stats = await bench.engine.stats(engine_id)
    assert stats.cpu_percent > 0
    assert 0 < stats.memory_bytes < 64 * 1024 * 1024
    assert stats.memory_limit_bytes == 64 * 1024 * 1024
    first = await bench.engine.cpu_time(engine_id)
    await trio.sleep(0.3)
    second = await bench.engine.cpu_time(engine_id)
    assert second.at_s - first.at_s >= 0.25
    while second.cpu_s == first.cpu_s:
        second = await bench.engine.cpu_time(engine_id)
    # A busy machine can hold the engine up between the figure and its time.
    assert 0 < second.cpu_s - first.cpu_s <= 100 * (second.at_s - first.at_s)


@pytest.mark.needs("root")
async def test_the_cpu_limit_is_enforced(bench: Any) -> None:
    spec = bench.spec("while :; do :; done & while :; do :; done", cpu_limit_cores=0.2)
    engine_id = await bench.engine.create(spec)
    await bench.engine.start(engine_id)
    assert (await bench.engine.stats(engine_id)).cpu_percent < 60


@pytest.mark.slow
async def test_exec_returns_output_and_exit_code(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec(env={"COLOUR": "blue"}))
    with pytest.raises(ContainerNotRunning):
        await bench.engine.exec(engine_id, ["true"], timeout_s=_TIMEOUT_S)
    await bench.engine.start(engine_id)
    script = "echo $COLOUR $SHAPE; echo oops >&2; exit 3"
    result = await bench.engine.exec(engine_id, ["sh", "-c", script], timeout_s=_TIMEOUT_S, env={"SHAPE": "round"})
    assert result.exit_code == 3
    assert sorted(result.output.splitlines()) == [b"blue round", b"oops"]
    many = await bench.engine.exec(engine_id, ["sh", "-c", "yes | head -c 1000000"], timeout_s=_TIMEOUT_S)
    assert (many.exit_code, len(many.output)) == (0, 64 * 1024)
    assert (await bench.engine.exec(engine_id, ["no-such-program"], timeout_s=_TIMEOUT_S)).exit_code in (126, 127)
    assert (await bench.engine.exec(engine_id, ["echo", "a\0b"], timeout_s=_TIMEOUT_S)).exit_code != 0
    with pytest.raises(TimeoutError):
        await bench.engine.exec(engine_id, ["sleep", "100"], timeout_s=0.3)


async def test_exec_streams_input_and_output(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec())
    await bench.engine.start(engine_id)
    async with bench.engine.exec_stream(engine_id, ["sh", "-c", "cat; echo done >&2; exit 4"]) as stream:
        await stream.send(b"hello")
        assert await stream.receive() == ("stdout", b"hello")
        assert await stream.exit_code() is None
        await stream.send_eof()
        assert await stream.receive() == ("stderr", b"done\n")
        assert await stream.receive() == ("stdout", b"")
        assert await stream.exit_code() == 4


async def test_exec_stream_with_a_directory_and_a_user(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec("mkdir -p ./work; sleep 1000", workdir="/"))
    await bench.engine.start(engine_id)
    # As a number, because the image has no such name.
    settings = {"workdir": "/work", "user": str(os.geteuid())}
    output, script = b"", ["sh", "-c", "basename $(pwd); id -u"]
    with trio.fail_after(_TIMEOUT_S):
        while output != f"work\n{os.geteuid()}\n".encode():
            output = b""
            # The directory does not exist at once.
            with suppress(InvalidSpec):
                async with bench.engine.exec_stream(engine_id, script, **settings) as stream:
                    await stream.send_eof()
                    while data := (await stream.receive())[1]:
                        output += data


async def test_exec_stream_with_a_terminal(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec())
    await bench.engine.start(engine_id)
    output = b""
    async with bench.engine.exec_stream(engine_id, ["sh", "-c", "read x; stty size; exit 7"], tty=True) as stream:
        await stream.resize(columns=100, rows=40)
        await stream.send(b"\n")
        while data := (await stream.receive())[1]:
            output += data
        assert await stream.exit_code() == 7
    assert b"40 100" in output


@pytest.mark.slow
async def test_terminal_commands_work_with_a_short_runtime_or_no_input(bench: Any) -> None:
    """All output arrives although the command ends before its terminal has a size, or after its input."""
    engine_id = await bench.engine.create(bench.spec())
    await bench.engine.start(engine_id)
    for script, before_input in (("echo hi", 0.3), ("sleep 0.3; echo hi", 0.0)):
        output = b""
        async with bench.engine.exec_stream(engine_id, ["sh", "-c", script], tty=True) as stream:
            await trio.sleep(before_input)
            await stream.resize(columns=100, rows=40)
            await stream.send_eof()
            while data := (await stream.receive())[1]:
                output += data
        assert b"hi\r\n" in output, script


@pytest.mark.slow
async def test_streams_can_be_cancelled(bench: Any) -> None:
    """Streams are cancelled while they wait, as at a daemon's shutdown. Leaked resources fail the test, as warnings."""
    engine_id = await bench.engine.create(bench.spec())
    await bench.engine.start(engine_id)

    async def follow() -> None:
        await read_logs(bench.engine, engine_id, follow=True)

    async def subscribe() -> None:
        async with bench.engine.events(bench.labels) as events:
            await next_action(events, "never")

    async def attend() -> None:
        async with bench.engine.exec_stream(engine_id, ["cat"]) as stream:
            await stream.receive()

    with trio.move_on_after(0.5) as scope:
        async with trio.open_nursery() as nursery:
            for wait in (follow, subscribe, attend):
                nursery.start_soon(wait)
    assert scope.cancelled_caught
    assert (await bench.engine.inspect(engine_id)).status == "running"


async def test_containers_are_listed_by_labels(bench: Any) -> None:
    red = await bench.engine.create(bench.spec(labels={**bench.labels, "colour": "red"}))
    blue = await bench.engine.create(bench.spec(labels={**bench.labels, "colour": "blue"}))
    await bench.engine.start(blue)

    async def ids(**labels: str) -> set[str]:
        return {state.engine_id for state in await bench.engine.list({**bench.labels, **labels})}

    assert await ids() == {red, blue}
    assert await ids(colour="red") == {red}
    assert await ids(colour="green") == set()


@pytest.mark.slow
async def test_a_listing_includes_changes_since_the_seen_states(bench: Any) -> None:
    ids = [await bench.engine.create(bench.spec()) for _ in range(4)]
    for engine_id in ids[:2]:
        await bench.engine.start(engine_id)
    seen = await bench.engine.list(bench.labels)
    await bench.engine.stop(ids[0], grace_s=0)
    await bench.engine.start(ids[2])
    states = {state.engine_id: state for state in await bench.engine.list(bench.labels, seen=seen)}
    assert [states[engine_id].status for engine_id in ids] == ["exited", "running", "running", "created"]
    assert states[ids[1]] == next(state for state in seen if state.engine_id == ids[1])
    assert states == {engine_id: await bench.engine.inspect(engine_id) for engine_id in ids}


async def test_lifecycle_events_are_emitted(bench: Any) -> None:
    async with bench.engine.events(bench.labels) as events:
        with trio.fail_after(_TIMEOUT_S):
            other = await bench.engine.create(bench.spec(labels={"hivemind.other": bench.labels["hivemind.test"]}))
            await bench.engine.remove(other)
            engine_id = await bench.engine.create(bench.spec("exit 9"))
            await bench.engine.start(engine_id)
            seen = [await next_action(events, action) for action in ("create", "start", "die")]
            await bench.engine.remove(engine_id)
            seen.append(await next_action(events, "destroy"))
    assert {event.engine_id for event in seen} == {engine_id}
    assert seen[2].exit_code == 9
    assert bench.labels.items() <= seen[2].labels.items()
    assert abs(seen[0].timestamp_s - seen[3].timestamp_s) < _TIMEOUT_S


async def test_a_duplicate_name_is_rejected(bench: Any) -> None:
    spec = bench.spec()
    await bench.engine.create(spec)
    with pytest.raises(NameConflict, match=spec.name):
        await bench.engine.create(spec)


async def test_an_unavailable_image_is_named_in_the_error(bench: Any) -> None:
    """Docker cannot pull the image, and the process engine has no command to run. Both errors name the image."""

    async def deploy(image: str) -> None:
        await bench.engine.ensure_image(image)
        await bench.engine.create(bench.spec(image=image, args=None))

    with refusing_server() as server:
        image = f"{server}/nothing/here:1"
        with pytest.raises(EngineError, match=re.escape(image)) as failure:
            await deploy(image)
    words = "connection refused" if bench.engine.name == "docker" else "without a command"
    assert words in str(failure.value)


async def test_a_missing_program_is_named_in_the_error(bench: Any) -> None:
    engine_id = await bench.engine.create(bench.spec(args=("no-such-program",)))
    with pytest.raises(InvalidSpec, match="no-such-program"):
        await bench.engine.start(engine_id)
    state = await bench.engine.inspect(engine_id)
    assert (state.status, state.exit_code) == ("created", 127)
    assert "no-such-program" in state.error


async def test_command_and_args_are_combined(bench: Any) -> None:
    spec = bench.spec(command=("sh", "-c"), args=("echo $0 $GREETING; exit 2", "zero"), env={"GREETING": "hi"})
    state = await run_to_end(bench.engine, spec)
    assert state.exit_code == 2
    assert [line.text for line in await read_logs(bench.engine, state.engine_id)] == [b"zero hi"]


async def test_volumes_are_created_mounted_and_removed(bench: Any) -> None:
    name = f"vol-{bench.labels['hivemind.test']}"
    volume = await bench.engine.create_volume(name, labels=bench.labels)
    assert (volume.name, volume.driver) == (name, "local")
    assert (await bench.engine.create_volume(name, labels=bench.labels)).path == volume.path
    assert [found.name for found in await bench.engine.list_volumes(bench.labels)] == [name]
    mount = Mount(kind="volume", source=name, target="/data")
    # The process engine's root is the working directory, Docker's is /.
    write = await run_to_end(bench.engine, bench.spec("echo kept > ./data/file", mounts=(mount,), workdir="/"))
    assert write.exit_code == 0
    assert write.writes == {name}
    mount = replace(mount, read_only=True)
    read = await run_to_end(bench.engine, bench.spec("cat ./data/file", mounts=(mount,), workdir="/"))
    assert not read.writes
    assert [line.text for line in await read_logs(bench.engine, read.engine_id)] == [b"kept"]
    with pytest.raises(VolumeInUse):
        await bench.engine.remove_volume(name)
    for state in (write, read):
        await bench.engine.remove(state.engine_id)
    await bench.engine.remove_volume(name)
    with pytest.raises(VolumeNotFound):
        await bench.engine.remove_volume(name)
    with pytest.raises(InvalidSpec):
        await bench.engine.create_volume("../escape", labels=bench.labels)


async def test_exceeding_the_memory_limit_kills_the_container(bench: Any) -> None:
    """A shell grows a variable until it exceeds the limit.

    Docker reports the end of the container and its cause independently. If the cause comes second, the state lacks it.
    """
    script = "x=0123456789; while :; do x=$x$x; done"
    spec = bench.spec(script, memory_limit_bytes=32 * 1024 * 1024)
    async with bench.engine.events(bench.labels) as events:
        engine_id = await bench.engine.create(spec)
        await bench.engine.start(engine_id)
        actions: list[str] = []
        with trio.fail_after(_TIMEOUT_S):
            while not {"oom", "die"} <= {*actions}:
                actions.append((await anext(events)).action)
    state = await bench.engine.inspect(engine_id)
    assert (state.status, state.exit_code) == ("exited", 137)
    assert state.oom_killed or (bench.engine.name == "docker" and actions.index("die") < actions.index("oom"))


async def test_a_new_engine_object_adopts_containers(bench: Any) -> None:
    script = "trap 'echo after; exit 11' TERM; echo before; while :; do sleep 0.1; done"
    running = await bench.engine.create(bench.spec(script))
    await bench.engine.start(running)
    before = await bench.engine.inspect(running)
    ended = (await run_to_end(bench.engine, bench.spec("exit 12"))).engine_id
    await bench.engine.aclose()
    adopter = bench.reopen()
    try:
        async with adopter.events(bench.labels) as events:
            states = {state.engine_id: state for state in await adopter.list(bench.labels)}
            assert states[ended].exit_code == 12
            assert (states[running].pid, states[running].started_at_s) == (before.pid, before.started_at_s)
            await adopter.stop(running, grace_s=15)
            assert (await next_action(events, "die")).exit_code == 11
        lines = [line.text for line in await read_logs(adopter, running)]
        # The shell may also log that its `sleep` got the signal.
        assert [text for text in lines if text != b"Terminated"] == [b"before", b"after"]
        for engine_id in (running, ended):
            await adopter.remove(engine_id)
    finally:
        await adopter.aclose()


async def test_a_port_is_reached(bench: Any) -> None:
    port = ContainerPort(container_port=8080)
    if bench.engine.name == "docker":
        spec = bench.spec("echo hello > /www/index.html; exec httpd -f -p 8080 -h /www", ports=(port,))
    else:
        spec = bench.spec(image="hivemind/whoami", args=None, ports=(port,))
    engine_id = await bench.engine.create(spec)
    await bench.engine.start(engine_id)
    state = await bench.engine.inspect(engine_id)
    answer = await http_get(state.address, state.port_map[8080])
    assert b" 200 OK" in answer
    assert (b"hello" if bench.engine.name == "docker" else spec.name.encode()) in answer


async def http_get(address: str, port: int) -> bytes:
    """Try until a server listens."""
    with trio.fail_after(_TIMEOUT_S):
        while True:
            try:
                stream = await trio.open_tcp_stream(address, port)
            except OSError:
                await trio.sleep(0.05)
                continue
            async with stream:
                await stream.send_all(b"GET / HTTP/1.0\r\nHost: test\r\n\r\n")
                return b"".join([chunk async for chunk in stream])
