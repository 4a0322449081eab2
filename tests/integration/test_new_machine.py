"""Tests that a new machine downloads the program from a node and verifies that the node belongs to the cluster.

The node runs from this checkout, so its archive has no interpreter, and the machine downloads one from a mirror.
"""

import io
import subprocess
import sys
import tarfile
import zlib
from pathlib import Path

from hivemind.installation import unpack
from tests.support.cluster import Cluster, clean_environment
from tests.support.interpreters import write_conda_mirror


def install(folder: Path, source: str, token: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-I", unpack.__file__, str(folder), source]
    mirror = folder.with_name("mirror").as_uri()
    environment = clean_environment() | {"HIVEMIND_JOIN_TOKEN": token, "HIVEMIND_CONDA_CHANNEL": mirror}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def list_checksums(data: bytes) -> dict[str, int]:
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return {entry.name: zlib.crc32(archive.extractfile(entry).read()) for entry in archive if entry.isreg()}


def test_a_new_machine_gets_the_version_of_the_node(tmp_path: Path) -> None:
    write_conda_mirror(tmp_path / "mirror")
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

        # The machine passes on the same files, and adds its interpreter.
        command = [program / "bin/python", "-I", "-m", "hivemind.installation.program"]
        packed = list_checksums(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
        without_python = {name: checksum for name, checksum in packed.items() if not name.startswith("python/")}
        assert without_python == list_checksums(unpack.download(url, token))
        assert "python/bin/python3.15" in packed
