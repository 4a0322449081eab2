"""Tests a release whose migration exceeds every default deadline, on a busy cluster."""

import os
import time
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import groupby

import pytest

from tests.applications.application import FAILURES
from tests.applications.guestbook import Guestbook, write_release
from tests.applications.platforms import Hivemind, open_platform

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.soak]

MIGRATION_S = int(os.environ.get("HIVEMIND_MIGRATION_SECONDS", 11 * 60))
JOB_INTERVAL_S = 10


class EngineEvents:
    """The starts and exits of containers from now on, as the engine saw them."""

    def __init__(self, host, log):
        self._log = log
        fields = '{{index .Actor.Attributes "hivemind.app"}} {{.Action}} {{.TimeNano}}'
        options = (f"--since={time.time()}", "--filter=event=start", "--filter=event=die", f"--format={fields}")
        host.popen(["docker", "-H", "unix:///run/docker.sock", "events", *options], log=log)

    def list_of(self, app):
        """Return pairs of `start` or `die`, and Unix time."""
        lines = (line.split() for line in self._log.read_text().splitlines())
        return [(words[1], int(words[2]) / 1e9) for words in lines if words[0] == app]


def visit_until_done(guestbook, deploy):
    """Read and write once a second. Returns the time and the error of each visit; None if it has succeeded."""
    visits = []
    while not wait([deploy], timeout=1).done:
        try:
            guestbook.list_ticks()
            guestbook.write()
            visits.append((time.time(), None))
        except FAILURES as error:
            visits.append((time.time(), error))
    return visits


def test_a_long_migration_runs_once_while_the_old_release_serves(tmp_path):
    with open_platform(Hivemind, tmp_path) as platform:
        guestbook = platform.install(Guestbook)
        guestbook.set_up()
        guestbook.run_journey()
        job = ("--name", "busy", "--image", f"{platform.registry.host}/library/redis:7", "--entrypoint", "redis-cli")
        platform.run("job", "create", "-n", "other", *job, "--schedule", f"*/{JOB_INTERVAL_S} * * * * *", "--", "-v")

        project = platform.folder / "guestbook"
        write_release(project, 2, MIGRATION_S)
        events = EngineEvents(platform.lab.host(1), tmp_path / "events.log")
        with ThreadPoolExecutor(1) as pool:
            words = ("stack", "deploy", "guestbook", "--file", str(project / "compose.yaml"), "--timeout", "30m")
            deploy = pool.submit(platform.run, *words)
            visits = visit_until_done(guestbook, deploy)
            deploy.result()

        migration = events.list_of("guestbook/migrate")
        assert [action for action, _ in migration] == ["start", "die"]
        (_, begun_s), (_, ended_s) = migration
        assert ended_s - begun_s >= MIGRATION_S
        during = [error for at_s, error in visits if at_s <= ended_s]
        jobs = [at_s for action, at_s in events.list_of("other/busy") if action == "start" and begun_s < at_s < ended_s]
        print(
            f"the migration took {ended_s - begun_s:.0f} s, with {len(during)} visits and {len(jobs)} runs of the job"
        )
        print(f"visits that failed afterwards: {sum(error is not None for at_s, error in visits if at_s > ended_s)}")
        assert during
        assert list(filter(None, during)) == []
        assert len(jobs) >= MIGRATION_S / JOB_INTERVAL_S / 2

        platform.wait_until_healthy()
        guestbook.run_journey()
        guestbook.check_data()
        assert platform.list_running_releases() == {2}
        scheduler = events.list_of("guestbook/scheduler")
        assert [action for action, _ in scheduler] == ["die", "start"]
        assert scheduler[0][1] > ended_s
        ticks = guestbook.list_ticks()
        turns = [name for name, _ in groupby(tick["scheduler"] for tick in ticks)]
        print(f"{len(ticks)} ticks, by the schedulers {turns}")
        assert len(turns) == len(set(turns)) == 2
