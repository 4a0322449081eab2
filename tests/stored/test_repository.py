"""The backup repository of a release is exported, and restores a stack."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from runtime.volumes.archives import encryption
from tests.stored import WITH_REPOSITORY
from tests.stored.stack_history import SECRET, VERSIONS, unpack_repository
from tests.support.restic import run_restic
from tests.support.simulated.cluster import SimulatedCluster

pytestmark = pytest.mark.slow
NEWEST = list(VERSIONS)[-1]


@pytest.fixture(params=WITH_REPOSITORY, ids=lambda path: path.name)
def repository(request, tmp_path):
    return unpack_repository(request.param, tmp_path)


def read_files(folder: Path):
    return {path.name: path.read_text() for path in folder.iterdir()}


def test_the_recovery_points_are_intact_and_exported_with_their_data(repository, tmp_path):
    def export(*arguments):
        done = CliRunner().invoke(cli, ["backup", "export", *repository, *arguments], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.stdout

    rows = json.loads(export("--verify", "-o", "json"))
    assert {row["status"] for row in rows} == {"ok"}
    found = []
    for point in sorted(row["point"] for row in rows if row["name"] == "diary"):
        export("diary", "--point", point, "--to", str(tmp_path / point))
        assert (tmp_path / point / "secrets/writer/password").read_text() == SECRET
        found.append(read_files(tmp_path / point / "volumes/pages"))
    assert all(files in found for files in VERSIONS.values())


@pytest.mark.needs("restic")
@pytest.mark.parametrize("release", WITH_REPOSITORY[1:], ids=lambda path: path.name)
def test_restic_restores_the_newest_volume(release, tmp_path):
    """Version 0.6.0 did not write restic's format."""
    location, *_, passphrase_file = unpack_repository(release, tmp_path)
    (folder,), passphrase = Path(location).glob("clusters/*/restic/diary"), Path(passphrase_file).read_text().strip()
    run_restic(folder, "restore", "latest", "--tag", "pages", "--target", tmp_path / "out", passphrase=passphrase)
    assert read_files(tmp_path / "out/volume") == VERSIONS[NEWEST]


def test_a_new_cluster_restores_the_code_and_data_of_a_stack(repository, tmp_path):
    memory_bytes = encryption.MEMORY_BYTES
    with SimulatedCluster(data_dir=tmp_path / "cluster", nodes=1) as cluster, pytest.MonkeyPatch.context() as patch:
        # The simulation lowers the cost of the key derivation, which is part of the format.
        patch.setattr(encryption, "MEMORY_BYTES", memory_bytes)
        done = cluster.cli(1, "backup", "restore", "diary", "--from", *repository)
        assert done.returncode == 0, done.stdout + done.stderr
        (writer,) = cluster.list_running()
        assert (writer.env["VERSION"], read_files(writer.volumes["/pages"])) == (NEWEST, VERSIONS[NEWEST])
