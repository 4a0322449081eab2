"""Tests image scans in a cluster in which only one node has Trivy, and a policy that blocks a deploy."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.conformance.cases import by_heading
from tests.conformance.shapes import Allowed, differences
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.debian_images import ADVISORIES, FIXED, VULNERABLE, debian_layer
from tests.support.git_server import GitServer
from tests.support.images import BUSYBOX_IMAGE
from tests.support.registry import Registry
from tests.support.trivy import VARIABLE
from tests.support.trivy_db import write_trivy_db
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.trivy]

_SLEEP = ("sh", "-c", "trap 'exit 0' TERM; sleep 600 & wait")


@pytest.fixture
def git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[GitServer]:
    """A repository that daemons trust which start after it."""
    with GitServer(tmp_path) as made:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(made.certificate))
        yield made


def test_a_policy_blocks_the_deploy_and_not_the_rollback(docker_host: str, tmp_path: Path, git: GitServer) -> None:
    with (
        Registry() as registry,
        Cluster(
            nodes=2,
            data_dir=tmp_path / "cluster",
            runtime="docker",
            docker_host=docker_host,
            options=("--allowed-targets", "127.0.0.0/8"),
            node_options={2: ("--trivy", os.environ[VARIABLE], "--trivy-db-repository", "off")},
        ) as cluster,
    ):
        for name in (VULNERABLE, FIXED):
            # The padding makes the layer differ from the uncompressed one that other tests load into this engine.
            registry.push(name, layer=debian_layer(name) + bytes(1024))
        old, updated = f"{registry.host}/{VULNERABLE}", f"{registry.host}/{FIXED}"
        hivemind = command_line(cluster, 1)

        def ask(*arguments: str) -> Any:
            return json.loads(hivemind(*arguments, "-o", "json").stdout)

        missing = hivemind("image", "scan", old)
        assert missing.exit_code == ExitCode.GENERAL
        assert "there is no vulnerability database" in missing.stderr

        write_trivy_db(cluster.node(2).data_dir / "trivy", ADVISORIES)
        scanned = hivemind("image", "scan", old)
        assert scanned.exit_code == ExitCode.VULNERABLE, scanned.output
        assert "1 high, 1 medium, 1 low" in scanned.stdout
        assert hivemind("image", "scan", old, "--severity", "critical").exit_code == 0
        example = by_heading()["Scan Container Image"].response
        assert list(differences(example, ask("image", "scan", old), Allowed())) == []
        answer = ask("image", "scan", updated)
        assert ([one["id"] for one in answer["vulnerabilities"]], answer["compliant"]) == (["CVE-2023-45853"], True)
        assert answer["node_id"] == cluster.node(2).name

        deployed = hivemind("app", "deploy", "-d", "--name", "web", "--image", old, "--", *_SLEEP)
        assert "security policy 'default' warns of image" in deployed.stderr
        policy = tmp_path / "policy.yaml"
        policy.write_text("id: strict\n")
        assert hivemind("security-policy", "create", "-f", str(policy)).exit_code == 0
        refused = hivemind("app", "deploy", "-d", "--name", "other", "--image", old)
        assert refused.exit_code == ExitCode.CONFLICT
        assert "security policy 'strict' refuses image" in refused.stderr

        assert hivemind("app", "update", "web", "--image", updated).exit_code == 0
        assert hivemind("app", "scale", "web", "2").exit_code == 0
        assert hivemind("app", "rollback", "web").exit_code == 0
        wait_until(lambda: ask("app", "info", "web")["image"] == old, 60.0, "the old image is back", poll_s=0.2)
        (scan,) = ask("app", "info", "web")["image_scans"]
        assert (scan["image"], scan["compliant"], scan["severities"]["high"]) == (old, False, 1)

        git.push("Serve", {"Dockerfile": f"FROM {BUSYBOX_IMAGE}\nCMD sleep 600\n"})
        assert hivemind("pipeline", "create", "--name", "built", "--repository", git.url).exit_code == 0
        triggered = hivemind("pipeline", "trigger", "built", "--follow")
        assert triggered.exit_code == 0, triggered.output
        assert "image: scanning built:main for vulnerabilities" in triggered.stdout

        Reader(cluster, tmp_path, {"nginx:1.25": old}).follow(*pages(["image-scanning"]))
