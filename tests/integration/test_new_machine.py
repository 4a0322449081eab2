"""Tests that a new machine downloads the program from a node and verifies that the node belongs to the cluster."""

import subprocess
import sys
from pathlib import Path

from hivemind.installation import unpack
from tests.support.cluster import Cluster, clean_environment


def install(folder: Path, source: str, token: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-I", unpack.__file__, str(folder), source]
    environment = clean_environment() | {"HIVEMIND_JOIN_TOKEN": token}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_a_new_machine_gets_the_version_of_the_node(tmp_path: Path) -> None:
    with Cluster(nodes=1, data_dir=tmp_path / "cluster") as cluster, cluster.client(1) as client:
        url, token = cluster.node(1).url, client.get("/api/cluster/token").json()["data"]["token"]
        script = client.get("/install").text
        assert f"server='{url}'\njoin='{cluster.node(1).address}:" in script
        assert "@" not in script.partition("usage()")[0].replace("@…@", "")

        refused = install(tmp_path / "new", url, token + "0")
        assert (refused.returncode, "does not know the join token" in refused.stderr) == (1, True)
        token = client.post("/api/cluster/join-tokens", json={"uses": 1}).json()["data"]["token"]
        done = install(tmp_path / "new", url, token)
        assert done.returncode == 0, done.stderr
        program = Path(done.stdout.strip())
        shown = subprocess.run(
            [program / "bin/hivemind", "cluster", "status", "--help"], env=clean_environment(), capture_output=True
        )
        assert shown.returncode == 0, shown.stderr
        assert install(tmp_path / "new", url, token).stdout == done.stdout
        assert [each.name for each in program.parent.iterdir()] == [program.name]

        again = tmp_path / "again"
        packed = subprocess.run([program / "bin/python", "-m", "hivemind.installation.program"], capture_output=True)
        assert unpack.unpack(packed.stdout, again).name == program.name, packed.stderr
