"""Tests that a client using only the installed wheel manages a stack and streams its events during a node failure."""

import json
import shutil
import subprocess
import sys
import sysconfig
import time
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.e2e.lab_cluster import LabCluster
from tests.support import event_clients
from tests.support.leaders import catch_up, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

ROOT = Path(__file__).parents[2]
FAULTS = {
    "partition": lambda cluster, number: cluster.lab.partition([number], set(cluster.numbers) - {number}),
    "kill": lambda cluster, number: cluster.node(number).kill9(),
    "freeze": lambda cluster, number: cluster.node(number).sigstop(),
}
CASES = [
    pytest.param(fault, role, marks=() if (fault, role) == ("partition", "leader") else pytest.mark.soak)
    for fault in FAULTS
    for role in ("leader", "follower")
]


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A virtual environment with the wheel and the program. It borrows the libraries, so that nothing is downloaded."""
    folder = tmp_path_factory.mktemp("installed")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], check=True)
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder], cwd=ROOT, check=True)
    install = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--offline", "--no-cache", "--no-deps"]
    subprocess.run([*install, "--python", folder / "bin/python", *folder.glob("*.whl")], cwd=folder, check=True)
    # Python does not read the .pth files of that folder, of which one leads to the checkout.
    (next(folder.glob("lib/*/site-packages")) / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    shutil.copy(ROOT / "tests/support/stack_manager.py", folder)
    return folder


@pytest.mark.parametrize(("fault", "role"), CASES)
def test_every_event_and_every_write_happens_once(
    cluster: LabCluster, installed: Path, tmp_path: Path, fault: str, role: str
) -> None:
    wait_all_voting(cluster)
    number = cluster.leader(1) if role == "leader" else cluster.leader(1) % 3 + 1
    victim, others = cluster.node(number).url, [each for each in cluster.numbers if each != number]
    argv = [str(installed / "bin/python"), "-I", "stack_manager.py", victim, *(cluster.node(n).url for n in others)]
    output, env = tmp_path / "output", {"HIVEMIND_PASSWORD": cluster.admin_password}

    def read(kind: str) -> list[dict[str, Any]]:
        return [row for row in map(json.loads, output.read_text().split("\n")[:-1]) if row["kind"] == kind]

    def wait_for(kind: str, *, at_victim: bool) -> float:
        def find() -> list[dict[str, Any]]:
            assert program.poll() is None, "the program has failed"
            return [row for row in read(kind) if (row["server"] == victim) == at_victim]

        return float(wait_until(find, 90)[0]["at_s"])

    with (
        output.open("w") as stdout,
        subprocess.Popen(argv, cwd=installed, env=env, stdin=subprocess.PIPE, stdout=stdout) as program,
    ):
        try:
            for kind in ("event", "step"):
                wait_for(kind, at_victim=True)
            FAULTS[fault](cluster, number)
            failed_s = time.time()
            events_s, writes_s = (wait_for(kind, at_victim=False) - failed_s for kind in ("event", "step"))
            if fault == "partition":
                with cluster.client(number) as client:
                    answers = [client.get(f"/api/{path}") for path in ("health", "health/ready", "apps")]
                assert [each.status_code for each in answers] == [200, 503, 200]
                assert {each.headers["X-Hivemind-Stale"] for each in answers} == {"true"}
            # The node returns with the write that it has held, while the program still checks each result.
            cluster.lab.unpartition()
            cluster.node(number).start() if fault == "kill" else cluster.node(number).sigcont()
            cluster.wait_ready(cluster.numbers)
            steps = len(read("step"))
            wait_until(lambda: len(read("step")) > steps + 1 or program.poll() is not None, 60)
            program.communicate(timeout=60)
        finally:
            program.kill()

    assert (program.returncode, len(read("end"))) == (0, 1)
    catch_up(cluster)
    (start,) = read("start")
    assert Path(start["package"]).is_relative_to(installed)
    seen, stored = [row["id"] for row in read("event")], trio.run(event_clients.listed, cluster, 1, start["since"])
    last = next(index for index, (_, kind, _) in enumerate(stored) if kind == "secret_deleted")
    assert seen == [event_id for event_id, _, _ in stored[: last + 1]]
    kinds, steps = [kind for _, kind, _ in stored], len(read("step"))
    assert (kinds.count("app_created"), kinds.count("secret_updated")) == (steps + 1, steps)
    print(f"{fault} of the {role}: events resumed after {events_s:.1f} s, writes after {writes_s:.1f} s;", end=" ")
    print(f"{len(seen)} events, {2 * steps + 3} writes")
