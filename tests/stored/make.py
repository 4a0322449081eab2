"""Records what a released version stores: a data directory, backups, a repository, API responses and public names.

    .venv/bin/python -m tests.stored.make COMMIT FOLDER

runs the daemon of COMMIT and writes to FOLDER. It takes eight minutes, and needs root, the programs of the full test
tier, a Docker engine in HIVEMIND_TEST_DOCKER_HOST, and the path of Trivy in HIVEMIND_TEST_TRIVY.
"""

import json
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.stored import (
    PASSWORD,
    docker_site,
    exports,
    fingerprint_texts,
    pack_data_dir,
    peer_messages,
    public_names,
    stack_history,
    unpack_program,
    volume_backups,
)
from tests.stored.nouns import SampleResources, data_of
from tests.support import trivy
from tests.support.cluster import Cluster, Node

READ = (
    *("/apps/web-server", "/apps/shop", "/apps/database", "/apps/front", "/apps/wiki?namespace=wiki"),
    *("/apps/web-server/history", "/jobs/report", "/jobs/report/runs", "/volumes/data-volume", "/volumes/shop-data"),
    *("/users", "/roles", "/groups", "/auth/api-keys", "/services/outside", "/services/web.local", "/deployments"),
    *("/security/network-policies", "/priority-classes", "/backup-schedules", "/config", "/namespaces", "/overlay"),
    *("/stacks/blog", "/stacks/blog/file", "/helm/releases/notes", "/tenants/acme", "/cluster/join-tokens"),
    *("/security/secrets", "/security/secrets/password/versions", "/security/policies", "/images/held"),
    *("/config-files", "/config-files/motd/versions", "/config-files/motd/content", "/certificates"),
    *("/cicd/pipelines/site", "/cicd/pipelines/site/runs", "/alert-receivers", "/silences"),
    *("/cloud/providers", "/cloud/pools/workers", "/login-providers", "/apps/paused", "/volumes/ledger"),
    *("/apps/postgres", "/databases/postgres", "/apps/status", "/owners", "/catalog/sources", "/catalog/installed"),
    *("/stacks/book", "/apps/book?namespace=book"),
    *("/stacks/diary/deploys", "/stacks/diary/restores", "/stacks/diary/file", "/apps/writer?namespace=diary"),
    *("/stacks/mail", "/stacks/mail/settings", "/apps/sorter?namespace=mail", "/apps/neighbour?namespace=south"),
)


class OneNode(Cluster):
    """A cluster with the node name and the admin password of the stored data."""

    def __init__(self, data_dir: Path, nodes: int = 1, **settings: Any) -> None:
        super().__init__(data_dir=data_dir, nodes=nodes, options=["--preset", "local"], **settings)
        self.admin_password = PASSWORD
        Path(data_dir, "admin-password").write_text(PASSWORD)

    def make_node(self, number: int, address: str, argv: Any) -> Node:
        return Node(number, f"old-{number}", address, self.data_dir, argv, executed=self._executed)


def main(commit: str, folder: Path) -> None:
    folder.mkdir(exist_ok=True)
    first = ["--overlay-range", "10.99.0.0/16", "--service-range", "10.98.0.0/16", "--overlay-encryption", "wireguard"]
    second = ["--runtime", "docker", "--docker-host", os.environ["HIVEMIND_TEST_DOCKER_HOST"], "--overlay", "off"]
    second += ["--trivy", os.environ[trivy.VARIABLE], "--trivy-db-repository", "off"]
    options = {1: first, 2: second}
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        program = unpack_program(scratch / "release", commit)
        cluster = OneNode(scratch / "cluster", nodes=2, node_options=options, program=program, executed=True)
        stack.enter_context(cluster)
        node = cluster.node(1)
        with cluster.client(1, timeout_s=120) as client:
            SampleResources(cluster, client, stack, scratch).create()
            done = cluster.cli(1, "admin", "backup", str(folder / "backup"))
            assert done.returncode == 0, done.stderr
            answers = {path: data_of(client.get(f"/api{path}")) for path in READ}
        assert node.sigterm() == 0
        (folder / "answers.json").write_text(json.dumps(answers, indent=1, ensure_ascii=False) + "\n")
        pack_data_dir(program, node.data_dir, folder)
        stack_history.pack_repository(scratch, folder)
        for recorder in (public_names, peer_messages, fingerprint_texts, volume_backups):
            subprocess.run([*program[:-2], str(recorder.__file__), folder], check=True)
        (scratch / "site").mkdir()
        docker_site.record(program, scratch / "site", folder / "site")
        for each in (folder, folder / "site"):
            exports.record(program, each)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]).resolve())
