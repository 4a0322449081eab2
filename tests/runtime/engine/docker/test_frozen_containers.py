"""Tests entering a real container that Hivemind has frozen, or that a person has paused."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

from runtime.backups.capture.writer_freeze import WriterFreeze
from runtime.engine.base import Mount
from runtime.engine.errors import ContainerNotRunning
from tests.runtime.engine.test_container_files import Archive
from tests.support.engine_api import EngineApi

pytestmark = [pytest.mark.docker, pytest.mark.parametrize("bench", ["docker"], indirect=True)]


async def start_writer(bench: Any) -> str:
    name = bench.labels["hivemind.test"]
    await bench.engine.create_volume(name, labels=bench.labels)
    engine_id = await bench.engine.create(bench.spec(mounts=(Mount(kind="volume", source=name, target="/data"),)))
    await bench.engine.start(engine_id)
    return str(engine_id)


@asynccontextmanager
async def frozen(bench: Any, limit_s: float) -> AsyncIterator[None]:
    """Freeze the test's container as a backup does, until the block ends or `limit_s` has passed."""
    freeze = WriterFreeze(bench.engine, [bench.labels["hivemind.test"]], limit_s)
    try:
        await freeze.begin()
        if freeze.problem:
            pytest.skip(freeze.problem)
        yield
    finally:
        await freeze.aclose()


async def read_output(command: Any) -> bytes:
    output = b""
    while data := (await command.receive())[1]:
        output += data
    return output


async def test_commands_wait_for_a_freeze(bench: Any) -> None:
    engine, engine_id = bench.engine, await start_writer(bench)
    async with frozen(bench, 3):
        result = await engine.exec(engine_id, ["sh", "-c", "echo once >>/runs; cat /runs"], timeout_s=2)
    assert (result.exit_code, result.output) == (0, b"once\n")
    for tty in (False, True):
        async with frozen(bench, 1), engine.exec_stream(engine_id, ["head", "-n1"], tty=tty) as command:
            await command.send(b"input\n")
            assert (set((await read_output(command)).split()), await command.exit_code()) == ({b"input"}, 0)


async def test_a_command_that_is_abandoned_during_a_freeze_is_killed(bench: Any) -> None:
    engine, engine_id = bench.engine, await start_writer(bench)
    async with trio.open_nursery() as nursery:
        async with engine.exec_stream(engine_id, ["sh", "-c", "echo; sleep 987"], kill_at_end=True) as command:
            await command.receive()

            async def hold(task_status: Any) -> None:
                async with frozen(bench, 1):
                    task_status.started()
                    await trio.sleep_forever()

            await nursery.start(hold)
        nursery.cancel_scope.cancel()
    assert b"987" not in (await engine.exec(engine_id, ["ps"], timeout_s=10)).output


async def test_other_failures_are_reported_and_not_retried(bench: Any) -> None:
    engine, engine_id = bench.engine, await start_writer(bench)
    async with engine.exec_stream(engine_id, ["no-such-program"]) as command:
        assert b"no-such-program" in await read_output(command)
        assert await command.exit_code() in (126, 127)
    imitation = "echo OCI runtime exec failed: cannot exec in a paused container; exit 126"
    assert (await engine.exec(engine_id, ["sh", "-c", imitation], timeout_s=10)).exit_code == 126


async def test_files_are_copied_during_a_freeze(bench: Any) -> None:
    engine, engine_id = bench.engine, await start_writer(bench)
    async with frozen(bench, 5):
        await engine.write_files(engine_id, "/", Archive("note", b"the text"))
        async with engine.read_files(engine_id, "/note") as chunks:
            assert b"the text" in b"".join([chunk async for chunk in chunks])


async def test_a_container_that_a_person_paused_is_refused(bench: Any, docker_host: str) -> None:
    engine, engine_id = bench.engine, await start_writer(bench)
    await trio.to_thread.run_sync(EngineApi(docker_host).call, "POST", f"/containers/{engine_id}/pause")
    with pytest.raises(ContainerNotRunning, match="`docker unpause"):
        await engine.exec(engine_id, ["true"], timeout_s=10)
    with pytest.raises(ContainerNotRunning, match="`docker unpause"):
        async with engine.exec_stream(engine_id, ["true"]):
            pass
