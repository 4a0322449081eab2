"""Parses cron schedules and computes their due times in a time zone. Callers pass in the current time.

The cronsim library parses the expression, and handles hours that daylight saving time skips or repeats as Debian's cron
does. This module adds the Kubernetes CronJob syntax that cronsim lacks: ``?``, ``@every 6h``, a leading ``CRON_TZ=``,
and ``sat-sun``.
"""

import math
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

_NICKNAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_REFERENCE_DATE = datetime(2024, 1, 1, tzinfo=UTC)
_ZONE = re.compile(r"\s*(?:CRON_)?TZ=(\S*)")
_TO_SUNDAY = re.compile(r"\b([1-6]|mon|tue|wed|thu|fri|sat)-(?:sun|0)\b(?=\S*\s*\Z)", re.IGNORECASE)
_UNITS_S = {"h": 3600.0, "ms": 1e-3, "m": 60.0, "s": 1.0, "us": 1e-6, "µs": 1e-6, "ns": 1e-9, "d": 86400.0}
_AMOUNT = re.compile(rf"([0-9]{{1,9}}(?:\.[0-9]{{0,9}})?|\.[0-9]{{1,9}})({'|'.join(_UNITS_S)})")
_UNIT_NAMES = (("day", 86400), ("hour", 3600), ("minute", 60), ("second", 1))
_MAX_PERIOD_S = 100 * 365 * 86400


def _split_time_zone_prefix(schedule: str, time_zone: str) -> tuple[str, str]:
    """Strip a leading ``TZ=`` or ``CRON_TZ=`` and return (schedule, effective time zone)."""
    found = _ZONE.match(schedule)
    return (schedule[found.end() :].strip(), found[1]) if found else (schedule.strip(), time_zone)


def _parse_every_period_s(line: str) -> int | None:
    """Return the period of ``@every 1h30m`` in whole seconds, 0 if it is invalid, or None for other syntax."""
    if not line.startswith("@every"):
        return None
    text = line.removeprefix("@every").strip()
    period_s = sum(float(amount) * _UNITS_S[unit] for amount, unit in _AMOUNT.findall(text))
    return 0 if _AMOUNT.sub("", text) or not 0 < period_s <= _MAX_PERIOD_S else max(1, int(period_s))


def _to_cronsim_syntax(line: str) -> str:
    return _NICKNAMES.get(line.lower()) or _TO_SUNDAY.sub(r"\1-7", line.replace("?", "*"))


def _to_datetime(time_s: float, time_zone: str) -> datetime:
    return datetime.fromtimestamp(time_s, UTC if time_zone == "UTC" else ZoneInfo(time_zone))


def _is_valid_time_zone(name: str) -> bool:
    try:
        ZoneInfo(name)
    except KeyError, ValueError, OSError:
        return False
    return True


def uses_kubernetes_cron_syntax(schedule: str) -> bool:
    """Return whether a schedule uses Kubernetes syntax that cronsim does not support."""
    return bool(_ZONE.match(schedule) or "@every" in schedule or "?" in schedule or _TO_SUNDAY.search(schedule))


def convert_kubernetes_to_debian_cron(schedule: str) -> str:
    """Convert a Kubernetes CronJob schedule to the equivalent schedule for Debian's cron.

    If day-of-month and day-of-week are both restricted, a match of either is enough. Only Kubernetes counts ``*/2`` as
    restricted, so such steps are rewritten as explicit ranges.
    """
    fields = schedule.split()
    if len(fields) < 5 or any(re.fullmatch(r"[*?](/1)?", fields[at]) for at in (-3, -1)):
        return schedule
    for at, span in ((-3, "1-31"), (-1, "0-6")):
        fields[at] = re.sub(r"^[*?](?=/)", span, fields[at])
    return schedule if fields == schedule.split() else " ".join(fields)


def schedule_problems(schedule: str, time_zone: str) -> Iterator[tuple[str, str]]:
    """Yield (field, message) for each error in a schedule and its time zone."""
    line, zone = _split_time_zone_prefix(schedule, time_zone)
    period_s = _parse_every_period_s(line)
    if period_s == 0:
        yield "schedule", f"expected a duration with units after @every, such as @every 1h30m; got {schedule!r}"
    try:
        if period_s is None and next(CronSim(_to_cronsim_syntax(line), _REFERENCE_DATE), None) is None:
            yield "schedule", f"expected a schedule that is due at some time, got {schedule!r}"
    except CronSimError as error:
        text = "expected minute hour day-of-month month day-of-week, such as */5 * * * *, or a nickname such as @daily"
        yield "schedule", f"{text}; got {schedule!r}: {str(error).lower()}"
    if not _is_valid_time_zone(time_zone):
        yield "time_zone", f"expected the name of a time zone such as Europe/Berlin, got {time_zone!r}"
    elif not _is_valid_time_zone(zone):
        yield "schedule", f"expected the name of a time zone after TZ=, such as Europe/Berlin, got {zone!r}"
    elif time_zone not in ("UTC", zone):
        yield "time_zone", f"expected none, since the schedule has the time zone {zone}; got {time_zone!r}"


def describe_schedule(schedule: str, time_zone: str) -> str:
    """Return a valid schedule in English. The time zone is named if the schedule restricts the hours or days."""
    line, zone = _split_time_zone_prefix(schedule, time_zone)
    if period_s := _parse_every_period_s(line):
        unit, count = next((name, period_s // size_s) for name, size_s in _UNIT_NAMES if period_s % size_s == 0)
        return f"Every {unit}" if count == 1 else f"Every {count} {unit}s"
    line = _to_cronsim_syntax(line)
    text = CronSim(line, _REFERENCE_DATE).explain()
    return text if set(line.split()[-4:]) == {"*"} else f"{text} ({zone})"


def next_due_s(schedule: str, time_zone: str, after_s: float) -> float:
    """Return the first due time after `after_s` in Unix seconds, or infinity if there is none.

    ``@every`` periods are counted from the Unix epoch, so that neither a leader change nor an update shifts them.
    """
    line, zone = _split_time_zone_prefix(schedule, time_zone)
    if period_s := _parse_every_period_s(line):
        return (after_s // period_s + 1) * period_s
    due = next(CronSim(_to_cronsim_syntax(line), _to_datetime(after_s, zone)), None)
    return math.inf if due is None else due.timestamp()


def last_due_s(schedule: str, time_zone: str, after_s: float, until_s: float) -> float | None:
    """Return the last due time in the interval (`after_s`, `until_s`] in Unix seconds, or None."""
    first_s = next_due_s(schedule, time_zone, after_s)
    if first_s > until_s:
        return None
    line, zone = _split_time_zone_prefix(schedule, time_zone)
    if period_s := _parse_every_period_s(line):
        return until_s // period_s * period_s
    # A backward search excludes its start, so it starts one second later.
    last = next(CronSim(_to_cronsim_syntax(line), _to_datetime(int(until_s) + 1, zone), reverse=True), None)
    return first_s if last is None else max(first_s, last.timestamp())
