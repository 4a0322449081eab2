"""Tests that a catalog install does what its plan shows, on a single Docker host."""

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.copied_databases import WAIT_S, remove_pools
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.postgres_images import make_archive, name_image, why_missing
from tests.support.templates import make_coolify, replace_public_sources

pytestmark = [
    pytest.mark.soak,
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.skipif(why_missing(18) is not None, reason=why_missing(18) or ""),
]


def test_a_template_with_a_wrong_mount_and_no_route_port_is_installed_twice(tmp_path: Path) -> None:
    # The image refuses to start with this mount, and exposes only 5432.
    text = make_coolify(image=name_image(18))["book.yaml"].replace("/var/lib/postgresql", "/var/lib/postgresql/data")
    text = text.replace("_BOOK_8080", "_BOOK").replace('"8080"', '"5432"')
    text = text.replace("  web:\n", '  web:\n    ports: ["2222:5432"]\n')
    with ExitStack() as stack:
        stack.callback(remove_pools, tmp_path)
        lab = stack.enter_context(Lab(1))
        lab.hosts[0].engine.load_image(make_archive(18))
        cluster = stack.enter_context(LabCluster(lab, data_dir=tmp_path))

        def run(command: str) -> str:
            done = cluster.cli(1, *command.split(), timeout_s=2 * WAIT_S)
            print(f"$ hivemind {command}\n{done.stdout}{done.stderr}")
            assert done.returncode == 0
            return done.stdout

        run("admin config set domains.acme_directory cluster")
        replace_public_sources(cluster, "team", {"book.yaml": text})
        target = tmp_path / "backups"
        lab.hosts[0].exec("mkdir", "-p", str(target))
        assert "newest 3" in run(f"catalog install book --domain book.test --backup-to {target} --keep-count 3")
        for volume in ("data", "uploads"):
            assert json.loads(run(f"volume inspect {volume} -n book -o json"))["in_pool"]
            run(f"volume backup-schedule run book-{volume} -n book --wait")
        with cluster.client(1) as client:
            assert "port: 5432" in client.get("/api/stacks/book/file").json()["data"]["file"]
        assert "2223/tcp" in run("catalog install book --name two --domain two.test --port 2222=2223")
