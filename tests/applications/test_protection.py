"""Tests that a catalogue app gains volume replicas as its cluster grows, and that data retained by a failover is
recoverable.
"""

import re
import tarfile
import time
from collections import Counter
from unittest.mock import patch

import pytest

from tests.applications.application import FAILURES
from tests.applications.gitea import Gitea
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.visitor import WAIT_S
from tests.e2e.lab_cluster import LabCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.soak]


class Unprotected(Hivemind):
    """Installs as released versions did on one node: without the pool."""

    def _deploy(self, kind):
        template = str(self.find_template(kind.name))
        self.run("catalog", "install", template, "--domain", f"{kind.name}.example.com", "--no-protect")
        return {}


def list_volumes(platform):
    return [each for each in platform.get("/volumes", namespace="gitea")["volumes"] if not each["snapshot"]]


def is_protected(platform):
    can_fail_over = all((each["replication"] or {}).get("auto_failover") for each in list_volumes(platform))
    return can_fail_over and platform.get("/databases/db", namespace="gitea")["protection"] == "synchronous"


def record_starts(platform):
    """Return a function that counts the starts of each service's main container since now, as the engines saw them."""
    events = ["docker", "-H", "unix:///run/docker.sock", "events", "--filter", "event=start", "--format"]
    logs = {host: platform.folder / f"starts-{host.number}" for host in platform.lab.hosts}
    for host, log in logs.items():
        host.popen([*events, "{{.Actor.Attributes.name}}"], log=log)

    def count():
        names = "".join(log.read_text() for log in logs.values())
        return Counter(re.findall(r"^hivemind-(\w+)\.1\.\w+$", names, re.MULTILINE))

    return count


def test_gitea_is_replicated_as_nodes_join_and_recovers_its_files_after_a_power_cut(tmp_path):
    with patch.object(LabCluster, "form", LabCluster.found), open_platform(Hivemind, tmp_path, hosts=3) as platform:
        cluster, git = platform.cluster, platform.install(Gitea)
        git.set_up()
        assert {(each["in_pool"], each["copies"]) for each in list_volumes(platform)} == {(True, 1)}
        (tmp_path / "backups").mkdir()
        platform.run(
            "catalog", "install", str(platform.find_template("gitea")), "--backup-to", str(tmp_path / "backups")
        )
        schedules = lambda: platform.get("/backup-schedules")["backup_schedules"]  # noqa: E731
        wait_until(lambda: [each["status"] for each in schedules()] == ["succeeded"] * 4, WAIT_S, schedules, poll_s=3)

        count_starts = record_starts(platform)
        with git.keep_writing() as failures:
            with platform.trust_registry():
                cluster.join_others()
            joined_s = time.monotonic()
            wait_until(lambda: is_protected(platform), WAIT_S, lambda: str(list_volumes(platform)), poll_s=3)
            print(f"protected {time.monotonic() - joined_s:.0f} s after the third node")
        assert (failures, count_starts()) == ([], {})
        assert "loses no acknowledged commit" in platform.run("stack", "survival", "gitea")

        # A frozen daemon replicates no files, while its containers serve until their lease ends.
        writer = cluster.node(1)
        writer.sigstop()
        late = git.attach("late")
        writer.host.exec("sync", "-f", str(writer.data_dir / "pool/root"))
        writer.kill9()
        writer.host.pause("host")
        writer.host.cut_power(writer.data_dir)
        git.visitor.address = platform.lab.host(2).address
        git.wait_until_served()
        wait_until(lambda: git.visitor.get("/api/v1/user").is_success, WAIT_S, "the database", poll_s=1)
        assert git.visitor.get(late).status_code == 500
        with platform.trust_registry():
            cluster.restart_host(1)
        cluster.wait_ready(cluster.numbers)

        kept = lambda: {each["volume"]: each for each in platform.get("/kept-copies")["kept_copies"]}  # noqa: E731
        wait_until(lambda: all(each["unreplicated"] for each in kept().values()), WAIT_S, kept, poll_s=3)
        wait_until(lambda: is_protected(platform), WAIT_S, lambda: str(list_volumes(platform)), poll_s=3)
        platform.run("volume", "kept", "ls", "-n", "gitea")
        copies = kept()
        for copy in copies.values():
            platform.run("volume", "kept", "files", copy["id"], "-n", "gitea")
        platform.run("alert", "ls")
        (alert,) = [each for each in platform.get("/alerts")["alerts"] if each["kind"] == "copy-kept"]
        assert [name for name, copy in copies.items() if copy["id"] in alert["message"]] == ["files"]
        assert {name for name, copy in copies.items() if copy["expires_at"]} == {"timezone", "localtime"}

        copy = (copies["files"]["id"], "-n", "gitea")
        platform.run("volume", "kept", "fetch", *copy, str(tmp_path / "late.tar.gz"))
        with tarfile.open(tmp_path / "late.tar.gz") as archive:
            assert any(name.endswith(late.rpartition("/")[2]) for name in archive.getnames())
        platform.run("volume", "kept", "recover", *copy)
        assert git.visitor.get(late).is_success
        git.run_journey()
        git.check_data()
        platform.run("volume", "kept", "rm", *copy)
        assert alert["id"] not in [each["id"] for each in platform.get("/alerts")["alerts"]]


def test_adding_protection_restarts_each_service_once_and_waits_for_the_replicas(tmp_path):
    with open_platform(Unprotected, tmp_path, hosts=3) as platform:
        git = platform.install(Gitea)
        git.set_up()
        assert not any(each["in_pool"] for each in list_volumes(platform))
        schedule = ("volume", "backup-schedule")
        nightly = (
            "nightly",
            "-n",
            "gitea",
            "--volume",
            "database",
            "--schedule",
            "@yearly",
            "--directory",
            str(tmp_path),
        )
        git.write()
        platform.run(*schedule, "create", *nightly, "--dump", "postgres")
        platform.run(*schedule, "run", "gitea/nightly", "--wait")
        dump, dumped = platform.get("/backup-schedules/nightly")["last_stored"], git.read_keys()
        platform.run(*schedule, "rm", "gitea/nightly")
        count_starts = record_starts(platform)
        with git.keep_writing() as failures:
            platform.run("catalog", "install", str(platform.find_template("gitea")), "--protect")
            assert is_protected(platform), list_volumes(platform)
        assert failures == []
        assert count_starts() == {"web": 1, "db": 1}
        git.check_data()

        # The schedule of a managed database makes no dumps, but loads those from before.
        platform.run(*schedule, "create", *nightly)
        wait_until(lambda: platform.get("/backup-schedules/nightly")["status"] == "succeeded", WAIT_S, poll_s=3)
        platform.run(*schedule, "restore", "gitea/nightly", dump)
        wait_until(lambda: git.read_keys() == dumped, WAIT_S, "the rows of the dump", poll_s=2, errors=FAILURES)
