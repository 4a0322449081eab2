"""Tests a stack with a migration on Docker through an update, a failed migration, a repeated deploy and a stop."""

import pytest

from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE

pytestmark = [pytest.mark.docker, pytest.mark.soak]

COMPOSE = """
x-base: &base {image: IMAGE, pull_policy: never, stop_grace_period: 0s, volumes: ["story:/story"]}
services:
  buckets:
    <<: *base
    command: [sh, -c, "echo made $RELEASE >> /story/buckets"]
  migrate:
    <<: *base
    command: [sh, -c, "sleep 4; echo migration $RELEASE | tee -a /story/order; exit $RESULT"]
  app:
    <<: *base
    command: [sh, -c, "echo app $RELEASE >> /story/order; exec sleep 3600"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {story: {}}
""".replace("IMAGE", BUSYBOX_IMAGE)


def test_migrations_run_in_order_and_a_failed_one_keeps_the_old_app(docker_host, tmp_path):
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster:

        def run(*words, code=0):
            done = cluster.cli(1, *words, timeout_s=240)
            assert done.returncode == code, done.stdout + done.stderr
            return done.stdout + done.stderr

        def deploy(release, result):
            (tmp_path / ".env").write_text(f"RELEASE={release}\nRESULT={result}\n")
            return run("stack", "deploy", "shop", "-f", str(tmp_path / "compose.yaml"), code=int(result > 0))

        def read(name):
            return ", ".join(run("exec", "-n", "shop", "app", "--", "cat", f"/story/{name}").splitlines())

        deploy(1, 0)
        deploy(2, 0)
        assert read("buckets") == "made 1, made 2"
        for _ in range(2):
            text = deploy(3, 7)
            assert ("exited with code 7" in text, "migration 3" in text) == (True, True), text
        assert read("order") == "migration 1, app 1, migration 2, app 2, migration 3, migration 3"
        deploy(2, 0)
        for verb in "stop", "stop", "start":
            run("stack", verb, "shop")
        assert read("order").endswith("migration 3, migration 2, migration 2, app 2")
        run("stack", "rm", "shop", "--volumes")
