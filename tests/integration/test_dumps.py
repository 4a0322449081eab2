"""Tests scheduled dumps on real daemons, requested through a node that does not run the app."""

import gzip
from pathlib import Path

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.apps import deploy, wait_running
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until


def test_dumps_continue_after_the_app_moves_to_another_node(three: Cluster, tmp_path: Path) -> None:
    def do(*arguments: str) -> str:
        result = run(*arguments)
        assert result.exit_code == 0, result.output
        return result.output

    def dump_and_download() -> bytes:
        do(*schedule, "run", "dumped", "--wait")
        do(*schedule, "download", "dumped", str(tmp_path / "dump.gz"))
        return gzip.decompress((tmp_path / "dump.gz").read_bytes())

    run, schedule = command_line(three, 1), ("volume", "backup-schedule")
    do("volume", "create", "dumped", "--node", three.node(2).name)
    command = ["sleep", "600"]
    mounts = [{"name": "dumped", "mount_path": "/data"}]
    deploy(three, 1, {"name": "dumped", "image": "busybox", "command": command, "replicas": 1, "volumes": mounts})
    settings = ["--volume", "dumped", "--schedule", "@yearly", "--directory", str(tmp_path), "--compression", "gzip"]
    commands = ["--dump-command", "cat data/note || echo first", "--restore-command", "tr a-z A-Z > data/note"]
    do(*schedule, "create", "dumped", *settings, *commands)
    assert dump_and_download() == b"first\n"

    do("stop", "dumped")
    assert "no running replica" in run(*schedule, "run", "dumped", "--wait").output
    assert "backup-failed" in do("alert", "ls")
    wait_until(lambda: run("volume", "move", "dumped", three.node(3).name).exit_code == 0, 30, "the move")
    do("start", "dumped")
    wait_running(three, 1, "dumped", 1)
    do(*schedule, "restore", "dumped")
    assert dump_and_download() == b"FIRST\n"
    assert three.node(3).name in do(*schedule, "info", "dumped")
    assert "backup-failed" not in do("alert", "ls")
    do("rm", "dumped")


def test_the_documented_undo_commands_work(three: Cluster, tmp_path: Path) -> None:
    given = """
        hivemind run --name db -v data:/data -n shop hivemind/whoami
        hivemind wait db -n shop
        hivemind volume backup data empty.backup -n shop
        hivemind exec db -n shop -- touch data/order
        hivemind stop db -n shop
        hivemind volume restore data empty.backup -n shop
        hivemind start db -n shop
    """
    Reader(three, tmp_path, {}).follow(*pages(["undo"]), given)
    wait_until(
        lambda: three.cli(1, "exec", "db", "-n", "shop", "--", "ls", "data/order").returncode == 0, 30, "the file"
    )
