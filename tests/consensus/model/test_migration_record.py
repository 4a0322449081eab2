"""Tests that a migration record distinguishes old migration versions from new ones, in any deploy order."""

from hypothesis import given
from hypothesis import strategies as st

from consensus.model.migration_record import MAX_VERSIONS, MigrationRecord, MigrationVersion, rewind_records

EMPTY = MigrationRecord(migration="release")


def version(number, command="upgrade"):
    return MigrationVersion(f"image-{number}", "", command)


@given(st.lists(st.tuples(st.integers(0, 8), st.booleans()), max_size=20))
def test_no_version_runs_on_a_newer_schema_and_none_is_skipped_on_an_older_one(deploys):
    """Each deploy has new code or an earlier version. Like Alembic, a version fails on a newer schema."""
    record, newest, schema = EMPTY, 0, 0
    for back, works in deploys:
        number = max(1, newest + 1 - back)
        newest, record = max(newest, number), record.with_start([version(number)], 0.0)
        if works and number >= schema:
            schema, record = number, record.with_success(version(number))
        for each in range(1, newest + 2):
            for command in ("upgrade", "upgrade --verbose"):
                assert record.supersedes(version(each, command)) == (each <= schema and each < newest)


def test_rewinding_drops_the_versions_that_started_later():
    first = EMPTY.with_start([version(1)], 10.0).with_success(version(1))
    second = first.with_start([version(2)], 20.0)
    assert [rewind_records((second,), at_s) for at_s in (5.0, 15.0, 25.0)] == [(), (first,), (second,)]


def test_a_record_keeps_its_newest_versions():
    record = EMPTY.with_start(map(version, range(2 * MAX_VERSIONS)), 0.0)
    assert [each.version for each in record.versions] == list(map(version, range(MAX_VERSIONS, 2 * MAX_VERSIONS)))
