"""Tests that real stacks keep their settings, dumps and WAL after an upgrade from the last release."""

import pytest

from consensus.log.feature_levels import LEVEL
from tests.stored.docker_site import CACHED, LAST_ROW, POSTGRES_MAJOR, SECRETS, STACKS, open_stacks
from tests.support.cluster import PROGRAM
from tests.support.postgres_images import why_missing
from tests.support.released import LAST_RELEASE, released_program
from tests.support.waiting import wait_until

pytestmark = [
    *(pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.soak),
    pytest.mark.skipif(why_missing(POSTGRES_MAJOR) is not None, reason=why_missing(POSTGRES_MAJOR) or ""),
]


def test_settings_and_backups_survive_an_upgrade_a_deploy_and_a_prune(tmp_path):
    program = released_program(tmp_path / "release", LAST_RELEASE)
    with open_stacks(program, tmp_path) as stacks:
        site, run, node = stacks.site, stacks.run, stacks.site.cluster.node(1)

        def query(service, text):
            return run("exec", f"forum/{service}", "--", "psql", "-U", "postgres", "-Atc", text).strip()

        def list_containers():
            return {each["id"] for each in site.ask("GET", "/containers")["containers"] if each["status"] == "running"}

        points = {stack: site.ask("GET", f"/backups/stacks/{stack}")["last_good_point"] for stack in STACKS}
        archived = max(
            each["last"] for each in site.ask("GET", "/databases/db/restore-ranges?namespace=forum")["ranges"]
        )
        containers = list_containers()
        assert node.sigterm() == 0
        site.cluster.program = node.argv[: len(program)] = PROGRAM
        node.start()
        site.cluster.wait_ready([1])
        wait_until(lambda: site.ask("GET", "/cluster")["feature_level"] == LEVEL, 60, "the new feature level")
        run("stack", "deploy", "kiosk", "--file", str(tmp_path / "kiosk/compose.yaml"))
        site.deploy("forum", {"README": "no change of the stack"})
        assert list_containers() == containers

        query("db", "DELETE FROM t")
        run("exec", "kiosk/cache", "--", "redis-cli", "flushall")
        for stack, point in points.items():
            run("backup", "pin", stack, point)
        run("backup", "set", "--keep-last=1", "--keep-hours=0")
        for _ in range(2):
            run("backup", "run", *STACKS)

        copy = site.ask("POST", "/databases/db/restore?namespace=forum", {"to": archived})["name"]
        rows = wait_until(lambda: query(copy, "TABLE t"), 180, "the restored rows", poll_s=2, errors=(AssertionError,))
        assert rows == LAST_ROW
        for stack, point in points.items():
            run("backup", "restore", stack, "--point", point, "--yes")
            variables = run("exec", f"{stack}/web", "--", "env").splitlines()
            assert {"TITLE=Grüße 😀", "MODE=from the settings", *map("=".join, SECRETS.items())} <= set(variables)
        assert run("exec", "kiosk/cache", "--", "redis-cli", "get", "key").strip() == CACHED
