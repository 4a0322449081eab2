"""Tests calls to a peer in a separate process across kill -9, restart, SIGSTOP and SIGCONT."""

import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from hivemind.peer import PeerConfig, PeerTimeout, PeerUnreachable

PEER = """
import random, sys, trio
from pathlib import Path
from hivemind.peer import Identity, PeerChannel

class Nothing:
    def message(self, node_id, body): pass
    def up(self, node_id): pass
    def down(self, node_id): pass
    def refused(self, node_id): pass

async def main(data_dir, host, port):
    channel = PeerChannel(
        Identity.load(Path(data_dir)), bind=(host, int(port)), resolve=lambda _: None, rng=random.Random()
    )
    async def echo(peer, body):
        return body
    channel.serve("echo", echo)
    channel.listen(Nothing())
    async with trio.open_nursery() as nursery:
        await nursery.start(channel.run)
        print(channel.address[1], flush=True)

trio.run(main, *sys.argv[1:])
"""


@asynccontextmanager
async def run_peer_process(data_dir: Path, host: str, port: int) -> AsyncIterator[tuple[trio.Process, int]]:
    async with trio.open_nursery() as nursery:
        command = [sys.executable, "-c", PEER, str(data_dir), host, str(port)]
        process: trio.Process = await nursery.start(
            partial(trio.run_process, command, stdout=subprocess.PIPE, check=False)
        )
        assert process.stdout is not None
        line = b""
        with trio.fail_after(60):
            while not line.endswith(b"\n"):
                line += await process.stdout.receive_some()
        try:
            yield process, int(line)
        finally:
            if process.returncode is None:
                process.kill()


@pytest.mark.slow
async def test_calls_recover_after_a_peer_is_killed_restarted_stopped_and_continued(
    cluster: Any, recorder: Any, tmp_path: Path
) -> None:
    """Only `patient` notices no silence, but the end of the connection."""
    cluster.identity("b").save(tmp_path)
    patient, a = cluster.channel("p", config=PeerConfig(link_silence_s=300)), cluster.channel("a")
    at_patient, at_a = recorder(), recorder()
    patient.listen(at_patient)
    a.listen(at_a)
    patient.connect("b")
    await cluster.start(patient, a)
    async with run_peer_process(tmp_path, "127.0.0.1", 0) as (process, port):
        cluster.addresses["b"] = ("127.0.0.1", port)
        await at_patient.until(lambda r: len(r.changes) == 1)
        assert await patient.call("b", "echo", 1, timeout_s=30) == 1
        process.kill()
        await at_patient.until(lambda r: len(r.changes) == 2)
        with pytest.raises(PeerUnreachable):
            await patient.call("b", "echo", 1, timeout_s=30)
    async with run_peer_process(tmp_path, "127.0.0.1", port) as (process, _):
        await at_patient.until(lambda r: len(r.changes) == 3)
        assert await patient.call("b", "echo", 2, timeout_s=30) == 2
        a.connect("b")
        await at_a.until(lambda r: len(r.changes) == 1)
        assert await a.call("b", "echo", 2, timeout_s=30) == 2
        process.send_signal(signal.SIGSTOP)
        await at_a.until(lambda r: len(r.changes) == 2)
        assert not a.send("b", 1)
        with pytest.raises(PeerTimeout) as caught:
            await a.call("b", "echo", 3, timeout_s=0.3)
        assert caught.value.ambiguous
        process.send_signal(signal.SIGCONT)
        await at_a.until(lambda r: len(r.changes) == 3)
        assert await a.call("b", "echo", 4, timeout_s=30) == 4
    for each in (at_patient, at_a):
        await each.until(lambda r: len(r.changes) == 4)
        assert each.changes == [("up", "b"), ("down", "b")] * 2
