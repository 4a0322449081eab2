"""A run that never returns, with a cluster of fake daemons and a lab host. `test_end_of_a_run` terminates it.

It works as a program, like the benchmarks, and as a test that no other run collects. In RUN_FOLDER it writes `up` with
the processes and files that must not outlive it, and `unwound` if it could clean them up itself.
"""

import json
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import trio

from tests.lab.lab import Lab, why_no_lab
from tests.support.cluster import Cluster

FAKE = (sys.executable, str(Path(__file__).with_name("fake_hivemind.py")))


@contextmanager
def run(folder: Path) -> Iterator[None]:
    with ExitStack() as stack:
        resources: dict[str, object] = {}
        pids: list[int | None] = [os.getpid()]
        if why_no_lab() is None:
            lab = stack.enter_context(Lab(1, engines=False))
            resources["lab"] = lab.place.environment()
            pids.append(lab.host(1).init_pid())
        cluster = Cluster(data_dir=folder / "cluster", nodes=1, program=FAKE, timeout_s=20)
        stack.enter_context(cluster)
        ready = json.loads((cluster.node(1).data_dir / "ready").read_text())
        resources["pids"] = [*pids, ready["pid"], ready["shim"]]
        (folder / "resources").write_text(json.dumps(resources))
        (folder / "resources").rename(folder / "up")
        yield
    (folder / "unwound").touch()


@pytest.fixture
def running() -> Iterator[None]:
    with run(Path(os.environ["RUN_FOLDER"])):
        yield


@pytest.mark.usefixtures("running")
async def test_hangs() -> None:
    """In a nursery, which puts the interrupt into a group of exceptions."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.sleep_forever)


if __name__ == "__main__":
    with run(Path(os.environ["RUN_FOLDER"])):
        signal.pause()
