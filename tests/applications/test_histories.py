"""Tests random histories of commands and faults on three Docker hosts, with Django and managed PostgreSQL.

HIVEMIND_HISTORY_SECONDS and HIVEMIND_HISTORY_SEED choose the histories; HIVEMIND_HISTORY replays one.
"""

import itertools
import os
import time
from collections import Counter

import pytest

from tests.applications.histories.runner import START, draw_histories, join_histories, run_steps
from tests.applications.platforms import Hivemind, open_platform
from tests.sim.cluster.histories.notation import parse_history
from tests.sim.cluster.histories.record import Record
from tests.sim.cluster.histories.runner import check_steps
from tests.support.postgres_images import why_missing

SECONDS = float(os.environ.get("HIVEMIND_HISTORY_SECONDS", 30 * 60))
SEED = int(os.environ.get("HIVEMIND_HISTORY_SEED", 0))
REPLAY = os.environ.get("HIVEMIND_HISTORY")

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.haproxy,
    pytest.mark.soak,
    pytest.mark.timeout(SECONDS + 3600),
    pytest.mark.skipif(why_missing(18) is not None, reason=why_missing(18) or ""),
]


class InvariantViolated(Exception):
    """Makes the platform print the logs of its daemons and containers."""


class PrintedRecord(Record):
    def note(self, text):
        super().note(text)
        if not self.is_over:
            print(self.lines[-1], flush=True)


def run_on_new_cluster(folder, start, steps):
    """Return the record. The daemons' complete logs stay in `folder`."""
    record = PrintedRecord(start)
    try:
        with open_platform(Hivemind, folder, hosts=3) as platform:
            run_steps(platform, record, steps)
            if record.violation:
                raise InvariantViolated
    except InvariantViolated:
        print(f"{record.violation}\nthe daemons' logs are in {folder / 'cluster'}")
    finally:
        print(f"HIVEMIND_HISTORY='{record.history}'", flush=True)
    return record


def test_histories_keep_the_invariants(tmp_path):
    records = []
    if REPLAY:
        check_steps(history := parse_history(REPLAY))
        records.append(run_on_new_cluster(tmp_path, START, iter(history.steps)))
    else:
        histories, until_s = draw_histories(SEED), time.monotonic() + SECONDS
        for number in itertools.count(1):
            records.append(run_on_new_cluster(tmp_path / str(number), START, join_histories(histories, until_s)))
            if time.monotonic() > until_s:
                break
    accepted = Counter(each.name for record in records for each in record.operations if each.status != "refused")
    print(f"{len(records)} cluster(s); commands and faults that took place: {dict(accepted.most_common())}")
    failures = [f"{each.violation}\nHIVEMIND_HISTORY='{each.history}'" for each in records if each.violation]
    assert not failures, "\n".join(failures)
