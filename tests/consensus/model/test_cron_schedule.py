"""Tests cron schedule times, also across daylight saving changes (Debian's rules, as in cronsim)."""

import itertools
from datetime import UTC, datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.commands import CreateJob
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.cron_schedule import (
    convert_kubernetes_to_debian_cron,
    describe_schedule,
    last_due_s,
    next_due_s,
    schedule_problems,
)
from consensus.model.job import JobSpec


def parse_utc_timestamp(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()


def test_the_next_time_is_after_the_given_one_and_in_the_time_zone() -> None:
    assert next_due_s("*/5 * * * *", "UTC", parse_utc_timestamp("2026-01-01T10:00")) == parse_utc_timestamp(
        "2026-01-01T10:05"
    )
    assert next_due_s("30 9 * * MON", "Europe/Berlin", parse_utc_timestamp("2026-01-01T00:00")) == parse_utc_timestamp(
        "2026-01-05T08:30"
    )
    assert next_due_s("@daily", "UTC", parse_utc_timestamp("2026-01-01T10:00")) == parse_utc_timestamp(
        "2026-01-02T00:00"
    )
    assert next_due_s("*/10 * * * * *", "UTC", parse_utc_timestamp("2026-01-01T10:00")) == parse_utc_timestamp(
        "2026-01-01T10:00:10"
    )


def test_several_missed_times_are_due_only_once() -> None:
    since, now = parse_utc_timestamp("2026-01-01T10:01"), parse_utc_timestamp("2026-01-01T12:34:56")
    assert last_due_s("*/5 * * * *", "UTC", since, now) == parse_utc_timestamp("2026-01-01T12:30")
    assert last_due_s("*/5 * * * *", "UTC", parse_utc_timestamp("2026-01-01T12:30"), now) is None
    assert last_due_s("*/5 * * * *", "UTC", since, parse_utc_timestamp("2026-01-01T10:05")) == parse_utc_timestamp(
        "2026-01-01T10:05"
    )


def test_a_skipped_or_repeated_hour_is_due_once() -> None:
    """Berlin, 2026: 02:30 does not exist on 29 March, and comes twice on 25 October."""
    spring = next_due_s("30 2 * * *", "Europe/Berlin", parse_utc_timestamp("2026-03-28T12:00"))
    assert spring == parse_utc_timestamp("2026-03-29T01:00")
    assert next_due_s("30 2 * * *", "Europe/Berlin", spring) == parse_utc_timestamp("2026-03-30T00:30")
    autumn = next_due_s("30 2 * * *", "Europe/Berlin", parse_utc_timestamp("2026-10-24T12:00"))
    assert autumn == parse_utc_timestamp("2026-10-25T00:30")
    assert next_due_s("30 2 * * *", "Europe/Berlin", autumn) == parse_utc_timestamp("2026-10-26T01:30")


@pytest.mark.slow
@given(
    st.sampled_from(["*/5 * * * *", "0 3 * * *", "15,45 2 * * SUN", "*/20 * * * * *", "@hourly", "30 2 L * *"]),
    st.sampled_from(["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"]),
    st.floats(1.7e9, 1.9e9),
    st.floats(0, 1e6),
)
@settings(max_examples=60, deadline=None)
def test_the_last_due_time_equals_that_of_stepping_through_all_times(
    line: str, zone: str, after_s: float, span_s: float
) -> None:
    until_s = after_s + span_s if line.count(" ") < 5 else after_s + span_s / 500
    expected, at_s = None, next_due_s(line, zone, after_s)
    while at_s <= until_s:
        expected, at_s = at_s, next_due_s(line, zone, at_s)
    assert last_due_s(line, zone, after_s, until_s) == expected


@pytest.mark.parametrize(
    ("line", "zone", "field"),
    [
        ("* * * *", "UTC", "schedule"),
        ("61 * * * *", "UTC", "schedule"),
        ("0 0 30 2 *", "UTC", "schedule"),
        ("tomorrow", "UTC", "schedule"),
        ("@daily", "Mars/Base", "time_zone"),
        ("@daily", "../etc/passwd", "time_zone"),
    ],
)
def test_an_invalid_schedule_is_reported_with_its_field(line: str, zone: str, field: str) -> None:
    assert [name for name, _ in schedule_problems(line, zone)] == [field]


def test_settings_for_schedules_are_refused_without_a_schedule() -> None:
    spec = JobSpec(name="once", image="busybox", concurrency_policy="forbid", timeout=0, retry_delay="soon")
    assert [name for name, _ in spec.problems()] == ["retry_delay", "timeout", "concurrency_policy"]


@pytest.mark.parametrize(
    ("schedule", "first", "second"),
    [
        ("0 0 ? * *", "01-02T00:00", "01-03T00:00"),
        ("0 0 3 * ?", "01-03T00:00", "02-03T00:00"),
        ("@every 6h", "01-01T12:00", "01-01T18:00"),
        ("@every 1h30m", "01-01T10:30", "01-01T12:00"),
        ("@every 0.5h", "01-01T10:30", "01-01T11:00"),
        ("0 9 * * sat-sun", "01-03T09:00", "01-04T09:00"),
        ("0 9 * * 6-0,WED", "01-03T09:00", "01-04T09:00"),
        ("CRON_TZ=Asia/Tokyo 0 9 * * *", "01-02T00:00", "01-03T00:00"),
        ("TZ=Asia/Tokyo @daily", "01-01T15:00", "01-02T15:00"),
    ],
)
def test_kubernetes_schedule_syntax_is_supported(schedule: str, first: str, second: str) -> None:
    start_s, first_s, second_s = (
        parse_utc_timestamp("2026-01-01T10:00"),
        parse_utc_timestamp(f"2026-{first}"),
        parse_utc_timestamp(f"2026-{second}"),
    )
    assert list(schedule_problems(schedule, "UTC")) == []
    assert (next_due_s(schedule, "UTC", start_s), next_due_s(schedule, "UTC", first_s)) == (first_s, second_s)
    assert last_due_s(schedule, "UTC", start_s, second_s + 1) == second_s
    plain, added = (
        CreateJob(JobSpec(name="a", image="a", schedule=each)) for each in ("5/15 * * JAN mon-fri", schedule)
    )
    assert compute_required_feature_level(plain) < compute_required_feature_level(added) == 5


@pytest.mark.parametrize(
    ("schedule", "time_zone", "field", "words"),
    [
        ("@every 6", "UTC", "schedule", "a duration with units"),
        ("@every 0s", "UTC", "schedule", "a duration with units"),
        ("CRON_TZ=Mars/Base 0 9 * * *", "UTC", "schedule", "time zone after TZ="),
        ("CRON_TZ=Asia/Tokyo 0 9 * * *", "Europe/Berlin", "time_zone", "the schedule has the time zone Asia/Tokyo"),
    ],
)
def test_invalid_schedule_syntax_is_refused_with_the_reason(
    schedule: str, time_zone: str, field: str, words: str
) -> None:
    assert [(name, words in text) for name, text in schedule_problems(schedule, time_zone)] == [(field, True)]


def test_a_day_step_and_weekdays_in_a_cron_job_are_combined_with_or() -> None:
    assert convert_kubernetes_to_debian_cron("0 0 */10 * *") == "0 0 */10 * *"
    schedule = convert_kubernetes_to_debian_cron("0 0 */10 * MON")
    assert next_due_s(schedule, "UTC", parse_utc_timestamp("2026-01-01T10:00")) == parse_utc_timestamp(
        "2026-01-05T00:00"
    )


@pytest.mark.parametrize(
    ("schedule", "expected"),
    [
        ("* * * * *", "Every minute"),
        ("@daily", "At 00:00 every day (UTC)"),
        ("@every 1h30m", "Every 90 minutes"),
        ("@every 24h", "Every day"),
        ("TZ=Europe/Berlin 30 8 ? * sat-sun", "At 08:30 on Saturday and Sunday (Europe/Berlin)"),
    ],
)
def test_a_schedule_is_described_in_words(schedule: str, expected: str) -> None:
    assert describe_schedule(schedule, "UTC") == expected


def test_each_valid_schedule_has_a_description() -> None:
    """A failure would break the list of jobs."""
    times = ("*", "0", "*/7", "1-5", "1-9/2", "1,3-4,*/9", "5/10")
    days = ("*", "?", "L", "LW", "1,L", "*/2", "3-9")
    weekdays = ("*", "7", "5L", "fri#2", "mon-sun", "1-5/2", "0,6L")
    for at, time in enumerate(times):
        for day, weekday, second in itertools.product(days, weekdays, ("", time)):
            schedule = f"{second} {time} {times[at - 1]} {day} {('*', 'jan-mar', '*/3')[at % 3]} {weekday}"
            assert list(schedule_problems(schedule, "UTC")) or describe_schedule(schedule, "UTC")
