"""Tests that an image on one host is scanned on another host that has the vulnerability database."""

import os

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.support.debian_images import ADVISORIES, VULNERABLE, debian_archive
from tests.support.trivy import VARIABLE
from tests.support.trivy_db import write_trivy_db

pytestmark = [pytest.mark.lab, pytest.mark.trivy]


@pytest.fixture(scope="module")
def cluster_options() -> tuple[str, ...]:
    return ("--trivy", os.environ[VARIABLE], "--trivy-db-repository", "off")


def test_an_image_is_sent_to_the_scanner(cluster: LabCluster) -> None:
    cluster.node(1).host.engine.load_image(debian_archive(VULNERABLE))
    write_trivy_db(cluster.node(3).data_dir / "trivy", ADVISORIES)
    answer = cluster.post(1, "/security/scan", {"image": VULNERABLE})
    assert (answer["node_id"], answer["image_digest"]) == (cluster.node(3).name, None)
    assert [one["id"] for one in answer["vulnerabilities"]][:2] == ["CVE-2025-4802", "CVE-2025-0395"]
