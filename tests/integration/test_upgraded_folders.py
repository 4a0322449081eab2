"""Tests a project's mounted folders and files on a node of version 0.8.0, before and after its upgrade."""

import json
import random

import pytest

from tests.support.cluster import PROGRAM, Cluster
from tests.support.released import RELEASES, released_program
from tests.support.stack_site import write_files
from tests.support.upgraded_site import IDLE, UpgradedSite

pytestmark = pytest.mark.slow


@pytest.fixture
def site(tmp_path):
    """A node of version 0.8.0, and today's command line."""
    program = released_program(tmp_path / "released", RELEASES[8])
    with Cluster(data_dir=tmp_path / "cluster", nodes=1, program=program, executed=True) as cluster:
        made = UpgradedSite(cluster, tmp_path)
        made.client = PROGRAM
        yield made


@pytest.mark.soak
def test_a_folder_is_filled_and_edited_before_and_after_the_upgrade(site, tmp_path):
    for stack in ("old", "new"):
        project = {"services": {"web": IDLE | {"volumes": ["./html:/html"]}}}
        write_files(tmp_path, {f"{stack}/compose.yaml": json.dumps(project), f"{stack}/html/index.html": "first"})
        # Larger than the socket buffers, so that the older node rejects the request while it is being sent.
        (tmp_path / stack / "html/video").write_bytes(random.Random(1).randbytes(30_000_000))
        site.deploy(stack)
        (tmp_path / stack / "html/index.html").write_text("second")
        assert "updating volume html" in site.deploy(stack)
        assert site.run(f"exec {stack}/web -- cat html/index.html") == "second"
        assert site.run(f"exec {stack}/web -- wc -c html/video").split()[0] == "30000000"
        if stack == "old":
            site.upgrade(1)
            assert "updating" not in site.deploy(stack)


def test_writes_to_a_file_outlive_the_container_of_the_older_version(site, tmp_path):
    project = {"services": {"web": IDLE | {"volumes": ["./app.ini:/app.ini"]}}}
    write_files(tmp_path, {"shop/compose.yaml": json.dumps(project), "shop/app.ini": "first\n"})
    site.deploy("shop")
    site.run("exec shop/web -- sh -c 'echo before >> app.ini'")
    containers = site.list_containers()
    site.upgrade(1)
    site.deploy("shop")
    assert site.list_restarted(containers) == set()
    expected = ["first", "before"]
    for word in ("upgraded", "replaced"):
        site.run(f"exec shop/web -- sh -c 'echo {word} >> app.ini'")
        site.run("stack restart shop")
        expected.append(word)
        assert site.run("exec shop/web -- cat app.ini").split() == expected
