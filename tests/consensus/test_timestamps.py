"""Tests that every stored timestamp is classified, and that future timestamps from a fast clock are corrected."""

import random
import re
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.cluster import Cluster
from consensus.model.second_factor import MAX_LOCKOUT_S, SecondFactor
from consensus.model.user import ApiKey, Role
from consensus.queries.future_timestamps import list_row_future_timestamps, reset_future_waits
from consensus.store.tables import TABLES
from consensus.store.timestamps import (
    USES,
    TimestampPurpose,
    find_timestamp_purpose,
    list_rows_with_timestamps,
    map_timestamps,
)
from tests.consensus.entry_fields import fields
from tests.consensus.making import ADMIN, Feed
from tests.consensus.random_commands import random_command

ROOT = Path(__file__).parents[2]
YEAR_S = 365 * 86400.0
NOT_SECONDS = {
    "FloatingAddress.announced_at": "a node",
    "FloatingAddress.wanted_at": "a node",
    "VolumeGroup.extended_at": "a log index",
    "Silence.until": "a date that the user has chosen",
    "VulnerabilityException.expires": "a date that the user has chosen",
    "Undo.expires": "a flag",
}
"""The fields of rows that are named like timestamps, but are not in Unix seconds."""
OUTSIDE_THE_STATE = {
    "hivemind/api_server/certificate.py": "the API's certificate is signed again unless it is valid now",
    "hivemind/cloud/addresses/local_addresses.py": "stores no time",
    "hivemind/cluster/stored_clock_state.py": "has only the time that has certainly been reached",
    "hivemind/installation/unpack.py": "copies the times of files",
    "hivemind/node/monitors/crash_loop.py": "starts that are far away in either direction are dropped",
    "hivemind/peer/identity.py": "renewed if it is early or old; by an unconfirmed clock, its validity only grows",
    "runtime/backups/clusters/saved_states.py": "the order is recorded, and retention does not read the clock",
    "runtime/backups/repository/inventories.py": "they have sequence numbers; the time is only shown",
    "runtime/volumes/kept/unreplicated_files.py": "compares with the promoted data's time, with a margin",
    "runtime/volumes/sharing/folder_merge.py": "copies the times of files, and compares them for equality",
    "runtime/backups/repository/repository.py": "points have sequence numbers, and retention does not read the clock",
    "runtime/backups/repository/restic/store.py": "snapshots repeat the times of points; locks expire as in restic",
    "runtime/engine/process/task_files.py": "the engine's times, which `sanitize_reported_time_s` checks",
    "runtime/engine/process/volumes.py": "only shown",
    "runtime/engine/system_reserve.py": "stores no time",
    "runtime/usage_history/sampler.py": "the usage history starts over if the clock is off by more than its length",
    "runtime/images/usage_records.py": "unused images are deleted by `expiry_s`, and can be pulled again",
    "runtime/logs/retained_logs.py": "deleted by `expiry_s`, or by number and size",
    "runtime/node/oom_kills.py": "the monotonic clock",
    "runtime/scanning/package_list_cache.py": "compared with the dates of the vulnerability databases",
    "runtime/volumes/backups/incremental_store.py": "the times of files are compared for equality",
    "runtime/volumes/backups/volume_backups.py": "names have sequence numbers, and ages count by `expiry_s`",
    "runtime/volumes/folders/copies.py": "stores no time",
    "runtime/volumes/folders/store.py": "stores no time",
    "runtime/volumes/mirrors/write_loss_tracker.py": "the boot clock",
    "runtime/volumes/mirrors/pool_health.py": "a scrub is due if the last one is old or in the future",
    "runtime/volumes/mirrors/store.py": "a failover ignores the times of replicas if they contradict their ages",
    "runtime/volumes/pool/volumes.py": "only shown",
}
"""The modules that write files or backup objects and handle times, with what depends on the stored times."""
_WRITES = re.compile(r"atomic_files\.write\b|write_text\(|write_bytes\(|write_stored\(|(folder|store|\))\.put\(")
_TIMES = re.compile(r"(at|times?|now|since|until|began)_s\b|time\.time|mtime")


@pytest.mark.slow
def test_every_timestamp_of_the_state_is_classified():
    rows = (Cluster, *(table.row for table in TABLES.values()))
    found = {(each.kind, each.name) for row in rows for each in fields(row)}
    timed = {each for each in found if re.search(r"(_s|_ms|_ns|_at|\buntil|\bsince|\btime|\bexpires)$", each[1])}
    unknown = {f"{kind.__name__}.{name}" for kind, name in timed if find_timestamp_purpose(kind, name) is None}
    assert unknown == NOT_SECONDS.keys(), "add it to consensus/store/timestamps.py"
    assert not USES.keys() - {each for kind, name in timed for each in (name, f"{kind.__name__}.{name}")}


@pytest.mark.slow
def test_every_module_that_stores_times_elsewhere_is_classified():
    packages = ("consensus/raft", "hivemind", "membership", "runtime")
    texts = {str(path.relative_to(ROOT)): path.read_text() for each in packages for path in (ROOT / each).rglob("*.py")}
    found = {name for name, text in texts.items() if _WRITES.search(text) and _TIMES.search(text)}
    daemon = {name for name in found if not name.startswith(("hivemind/cli/", "hivemind/client/"))}
    assert sorted(daemon - OUTSIDE_THE_STATE.keys()) == [], "say in OUTSIDE_THE_STATE what depends on its times"
    assert sorted(OUTSIDE_THE_STATE.keys() - texts.keys()) == []


def list_times(state, uses=(TimestampPurpose.EVENT, TimestampPurpose.WAIT)):
    found = {}
    for table, row in list_rows_with_timestamps(state):
        times = found.setdefault((table, getattr(row, TABLES[table].key) if table in TABLES else ""), [])
        map_timestamps(row, lambda _, use, at_s, times=times: times.append((use, at_s)) or at_s)
    return [each for key in sorted(found, key=str) for each in found[key] if each[0] in uses]


@pytest.mark.slow
@pytest.mark.parametrize("error_s", [7200.0, YEAR_S])
def test_a_rewind_keeps_the_order_and_leaves_nothing_in_the_future(error_s):
    rng, feed = random.Random(int(error_s)), Feed()
    for number in range(400):
        feed(random_command(rng, feed.state), time_s=1000.0 + number + (error_s if number >= 150 else 0))
    command, before = c.RewindTimes(6060.0, 5990.0), feed.state
    assert (
        len({table for table, row in list_rows_with_timestamps(before) if list_row_future_timestamps(row, command)})
        >= 5
    )
    feed.accepted(command)
    assert not any(list_row_future_timestamps(row, command) for _, row in list_rows_with_timestamps(feed.state))
    pairs = sorted({(old, new) for (_, old), (_, new) in zip(list_times(before), list_times(feed.state), strict=True)})
    assert [new for _, new in pairs] == sorted({new for _, new in pairs})
    assert all(old == new for old, new in pairs if old < 6000)
    # Their creation times are on disks and in signatures.
    for table in ("volumes", "users", "pipelines", "backup_schedules"):
        created = [
            {key: row.created_at_s for key, row in getattr(each, table).items()} for each in (before, feed.state)
        ]
        assert created[0] == created[1]


@pytest.mark.slow
def test_restarting_waits_changes_no_event_and_no_expiry():
    rng, feed = random.Random(1), Feed()
    feed.accepted(make_key("key", YEAR_S))
    for number in range(400):
        feed(random_command(rng, feed.state), time_s=YEAR_S + number)
    command, before = c.RewindWaits(6060.0, 6000.0), feed.state
    feed.accepted(command)
    assert list_times(feed.state, [TimestampPurpose.EVENT, TimestampPurpose.EXPIRY]) == list_times(
        before, [TimestampPurpose.EVENT, TimestampPurpose.EXPIRY]
    )
    assert list_times(feed.state, [TimestampPurpose.WAIT]) != list_times(before, [TimestampPurpose.WAIT])
    assert all(reset_future_waits(row, command) is row for _, row in list_rows_with_timestamps(feed.state))


@pytest.mark.parametrize(("left_s", "kept_s"), [(MAX_LOCKOUT_S, MAX_LOCKOUT_S), (YEAR_S, 0.0)])
def test_only_an_impossibly_long_lockout_is_ended(left_s, kept_s):
    required = {each.name: None for each in msgspec.structs.fields(SecondFactor) if each.required}
    factor = SecondFactor(**required, locked_until_s=6000.0 + left_s)
    assert reset_future_waits(factor, c.RewindWaits(6060.0, 6000.0)).locked_until_s == 6000.0 + kept_s


def make_key(name, created_s):
    key = ApiKey(id=name, name=name, secret_hash="s", role=Role.VIEWER, created_by=ADMIN.id, created_at_s=created_s)
    return c.CreateApiKey(replace(key, expires_at_s=created_s + 2 * YEAR_S))


def test_a_key_keeps_its_lifetime_and_a_grace_period_its_remaining_time():
    feed = Feed()
    feed.accepted(make_key("right", 1000.0), make_key("ahead", YEAR_S))
    rotate = c.RotateTokenKey(b"new", previous_until_s=YEAR_S + 500, in_place_of=feed.state.cluster.token_key_sealed)
    feed(rotate, time_s=YEAR_S)
    feed.accepted(c.RewindTimes(3060.0, 2000.0))
    ends_s = {key.id: key.expires_at_s - 2 * YEAR_S for key in feed.state.api_keys.values()}
    assert ends_s == {"right": 1000.0, "ahead": 2000.0}
    assert (feed.state.cluster.token_key_since_s, feed.state.cluster.previous_token_key_until_s) == (2000.0, 2500.0)


def test_rewinding_only_waits_does_not_rewrite_history():
    feed = Feed(created_at_s=YEAR_S)
    feed.accepted(make_key("key", YEAR_S))
    before = feed.state.api_keys
    feed.accepted(c.RewindTimes(3060.0, 2000.0, only_waits=True))
    assert feed.state.api_keys == before


def test_an_untrusted_clock_expires_no_revocation():
    feed = Feed()
    feed.accepted(c.RevokeToken("first", 5000.0))
    feed(c.RevokeToken("second", YEAR_S + 5000, keeps_expired=True), time_s=YEAR_S)
    assert set(feed.state.revoked_tokens) == {"first", "second"}
