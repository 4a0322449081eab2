"""Tests that tasks listening on a machine's old address are restarted on its new one."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trio

from runtime.engine.base import ContainerPort, ContainerSpec
from runtime.engine.errors import EngineUnavailable
from runtime.engine.select import open_engine
from tests.support.reaper import reap_after_exit

ADDRESS = "192.0.2.77"
"""From a range for documentation (RFC 5737), so it belongs to no real machine."""


@pytest.fixture
def lose_address() -> Iterator[Callable[[], None]]:
    """The machine has `ADDRESS` until this is called, or the test ends."""
    change = ["ip", "address", "del", f"{ADDRESS}/32", "dev", "lo"]
    release = reap_after_exit(change)
    subprocess.run(["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"], check=True)
    yield lambda: subprocess.run(change, check=True) and None
    subprocess.run(change, check=False, capture_output=True)
    release()


@pytest.mark.lab
async def test_tasks_restart_at_the_machines_current_address(tmp_path: Path, lose_address: Callable[[], None]) -> None:
    before = await open_engine("process", docker_host=None, data_dir=tmp_path, address=ADDRESS)
    spec = ContainerSpec(name="web", image="hivemind/whoami", ports=(ContainerPort(container_port=80),))
    engine_id = await before.create(spec)
    await before.start(engine_id)
    running = await before.inspect(engine_id)
    assert (running.status, running.address, before.has_container_ended(running)) == ("running", ADDRESS, False)
    await before.ping()
    lose_address()
    with pytest.raises(EngineUnavailable, match="has lost the address "):
        await before.ping()
    assert before.has_container_ended(running)

    after = await open_engine("process", docker_host=None, data_dir=tmp_path, address="127.0.0.1")
    try:
        await after.ping()
        ended = await after.inspect(engine_id)
        assert (ended.status, ended.interrupted) == ("exited", True)
        await after.start(engine_id)
        again = await after.inspect(engine_id)
        assert (again.status, again.address, again.interrupted) == ("running", "127.0.0.1", False)
        with trio.fail_after(30):
            while True:
                try:
                    await (await trio.open_tcp_stream("127.0.0.1", again.port_map[80])).aclose()
                    break
                except OSError:
                    await trio.sleep(0.05)
    finally:
        await after.remove(engine_id, force=True)
