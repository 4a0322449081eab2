"""Tests names of backups, and their retention by count and age, compared with a simple model."""

from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.clock_steps import ClockJumps
from consensus.model.backup import Retention
from runtime.volumes.backups.naming_and_retention import (
    make_backup_name,
    parse_backup_name,
    select_expired_backups,
    select_volume_backups,
)

NAMES = st.sampled_from(["data", "web-data", "data-20260101T000000-1.tar.zst", "a.b"])
TIMES = st.integers(0, 4_000_000_000)


@settings(max_examples=30)
@given(NAMES, TIMES, st.integers(1, 10**9), st.sampled_from(["zstd", "gzip"]), st.booleans())
def test_a_name_is_parsed_into_its_parts(volume: str, at_s: int, number: int, compression: str, sealed: bool) -> None:
    text = make_backup_name(volume, began_s=at_s + 0.7, number=number, compression=compression, sealed=sealed)
    found = parse_backup_name(text)
    assert found is not None
    assert (found.volume, found.began_s, found.number, found.sealed) == (volume, at_s, number, sealed)
    assert parse_backup_name("x" + text[len(volume) :]) is not None
    for other in ("notes.txt", text + ".part", f".{text}.unfinished", text.replace("Z-", "-")):
        assert parse_backup_name(other) is None


@settings(max_examples=60)
@given(st.lists(st.integers(0, 100), max_size=12), st.none() | st.integers(1, 12), st.none() | st.integers(1, 60))
def test_retention_matches_a_simple_model(days: list[int], count: int | None, age_days: int | None) -> None:
    day_s, now_s = 86400, 100 * 86400
    names = [
        make_backup_name("v", began_s=day * day_s, number=number, compression="zstd", sealed=False)
        for number, day in enumerate(days)
    ]
    foreign = [make_backup_name("w", began_s=0, number=1, compression="zstd", sealed=False), "notes.txt"]
    newest_first = select_volume_backups("v", [*foreign, *names])
    keep = Retention(count=count, age=None if age_days is None else f"{age_days}d")
    gone = {name.text for name in select_expired_backups(newest_first, keep, now_s)}
    by_age = sorted(((day, number) for number, day in enumerate(days)), reverse=True)
    expected = {
        names[number]
        for place, (day, number) in enumerate(by_age)
        if (count is not None and place >= count) or (place >= 3 and age_days is not None and 100 - day > age_days)
    }
    assert gone == expected
    assert not gone & set(foreign)


@settings(max_examples=60)
@given(st.lists(st.sampled_from([0, 0, 3600, -3600, 365 * 86400, -365 * 86400]), min_size=1, max_size=12))
def test_a_wrong_clock_neither_reorders_backups_nor_ages_them(errors_s: list[int]) -> None:
    """One backup each minute, of which the first and the last have the right time."""
    start_s, errors_s = 1.8e9, [0, *errors_s, 0]
    names = [
        make_backup_name(
            "v",
            began_s=start_s + 60 * number + error_s,
            number=number,
            compression="zstd",
            sealed=False,
            owner="abcdef",
        )
        for number, error_s in enumerate(errors_s)
    ]
    newest_first, now_s = select_volume_backups("v", names), start_s + 60 * len(names)
    assert [name.text for name in newest_first] == names[::-1]
    assert not select_expired_backups(newest_first, Retention(age="30m"), now_s)
    assert select_expired_backups(newest_first, Retention(count=2), now_s) == newest_first[2:]


def test_a_step_of_the_clock_ages_no_backup() -> None:
    names = [make_backup_name("data", began_s=1e9 + n, number=n, compression="zstd", sealed=False) for n in range(1, 9)]
    backups, keep, now_s = select_volume_backups("data", names), Retention(age="30m"), 1e9 + 864_010
    steps = ClockJumps().add(1e9 + 10, 864_000, now_s)
    assert select_expired_backups(backups, keep, now_s + 1700, steps) == []
    assert (
        select_expired_backups(backups, keep, now_s + 1900, steps) == select_expired_backups(backups, keep, now_s) != []
    )
