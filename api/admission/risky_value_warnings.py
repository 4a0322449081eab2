"""Warns about request values that would immediately delete history, disable a protection or exhaust a limit.

Such values are still accepted, because scripts may set them on purpose. A test fails for any numeric API field that has
no rule here and is not listed in the test as harmless. This module does no I/O.
"""

import math
import re
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, Literal

from msgspec import Struct

from consensus import clock
from consensus.commands import AnyCommand, SetSetting
from consensus.log.struct_fields import contains_matching_struct, list_fields
from consensus.model.cron_schedule import next_due_s, schedule_problems
from consensus.model.sizes_and_durations import duration_s, format_duration, format_size, memory_bytes

_MINUTE_S, _HOUR_S, _DAY_S, _MIB = 60, 3600, 86400, 1 << 20
_MAX_WARNINGS = 20


class SafeRange(Struct, frozen=True):
    """The safe range of a numeric field. Values below `least` or above `most` cause a warning about `effect`.

    If `zero_lifts` is true, 0 means no limit and causes no warning.
    """

    kind: Literal["duration", "size", "count"]
    least: float
    effect: str
    most: float = math.inf
    zero_lifts: bool = False


_MEMORY = SafeRange(
    "size", 4 * _MIB, "the containers are killed for lack of memory as soon as they start", zero_lifts=True
)
_VOLUME = SafeRange("size", _MIB, "the volume fills up immediately", zero_lifts=True)
_QUOTA = "the tenant can start nothing new; null lifts a quota"
_MAX_LOSS = SafeRange("duration", 5, "a failover never happens, or loses that much without confirmation", most=_DAY_S)
_LIFETIME = SafeRange("duration", 10 * _MINUTE_S, "it stops working almost immediately")
_TEST_BUDGET = SafeRange(
    "size", _MIB, "scheduled restore tests read almost nothing, and start no stack", zero_lifts=True
)
_RUNS = SafeRange("count", 1, "each such run is deleted with its logs as soon as it ends")
_CONTAINERS = ("AppSpec", "JobSpec", "SideContainer")
_POLICIES = ("PolicyRequest", "CreateBody", "VolumeChangeBody")
RULES: Mapping[tuple[str, str], SafeRange] = {
    ("Retention", "age"): SafeRange("duration", _HOUR_S, "each backup deletes all earlier ones but the newest three"),
    ("Retention", "count"): SafeRange(
        "count", 2, "each backup deletes the one before, also if the data is damaged by then"
    ),
    ("ScheduleBody", "timeout"): SafeRange("duration", 2 * _MINUTE_S, "each backup or restore that takes longer fails"),
    **{(name, "max_loss"): _MAX_LOSS for name in _POLICIES},
    **{(name, "size"): _VOLUME for name in ("CreateBody", "VolumeChangeBody", "ScratchMount")},
    ("Defaults", "volume_size"): _VOLUME,
    **{(name, "memory_limit"): _MEMORY for name in ("Resources", "Defaults")},
    **{
        (name, "shm_size"): SafeRange("size", 64 << 10, "/dev/shm fills up immediately", zero_lifts=True)
        for name in _CONTAINERS
    },
    **{
        (name, "pids_limit"): SafeRange("count", 2, "the container can start no process or thread")
        for name in _CONTAINERS
    },
    ("LogRotation", "max_size"): SafeRange("size", 4096, "the logs are deleted almost as soon as they are written"),
    ("HttpRoute", "max_body"): SafeRange("size", 1024, "almost all forms and uploads are refused", zero_lifts=True),
    **{
        (name, field): SafeRange("size", _MIB, _QUOTA)
        for name in ("Quotas", "QuotasBody")
        for field in ("memory_limit", "storage_limit")
    },
    **{
        (name, field): SafeRange("count", 0.001, _QUOTA)
        for name in ("Quotas", "QuotasBody")
        for field in ("cpu_limit", "max_containers")
    },
    **{(name, "max_services"): SafeRange("count", 1, _QUOTA) for name in ("Quotas", "QuotasBody")},
    **{("KeptRuns", field): _RUNS for field in ("succeeded", "failed")},
    ("PipelineRuns", "history"): SafeRange(
        "count", 2, "each run deletes the one before, so nothing can be rolled back to"
    ),
    **{(name, "verify_budget_bytes"): _TEST_BUDGET for name in ("BackupPolicyChange", "BackupPolicyBody")},
    ("PipelineCache", "size"): SafeRange("size", _MIB, "the cache is emptied after each run"),
    ("PreviewSettings", "lifetime"): SafeRange(
        "duration", 10 * _MINUTE_S, "previews are deleted with their volumes almost immediately"
    ),
    **{
        (name, "remove_after"): SafeRange("duration", _MINUTE_S, "machines are deleted as soon as they are idle")
        for name in ("NodePool", "NodePoolBody")
    },
    **{(name, "expires_in"): _LIFETIME for name in ("KeyBody", "JoinTokenBody")},
    **{
        (name, field): _LIFETIME
        for name in ("LoginProvider", "LoginProviderBody")
        for field in ("session_lifetime", "offline_lifetime")
    },
}
"""The rules, keyed by the name of a request Struct and its field."""
SETTINGS: Mapping[str, SafeRange] = {
    "images.max_unused_s": SafeRange("duration", 10 * _MINUTE_S, "nodes delete the images that a rollback needs"),
    "images.min_free": SafeRange("count", 0, "nodes delete every unused image", most=0.6),
    "images.max_build_cache": SafeRange(
        "count", 0.001, "builds lose their layer cache, and restart unchanged services"
    ),
    "volumes.max_loss_s": _MAX_LOSS,
    "volumes.replace_after_s": SafeRange("duration", _MINUTE_S, "each reboot of a node deletes its volume replicas"),
    "volumes.scrub_interval_s": SafeRange(
        "duration", _HOUR_S, "the nodes keep reading their whole pools", zero_lifts=True
    ),
    "volumes.update_snapshots": SafeRange("count", 1, "no snapshot protects a volume from an update"),
    "volumes.undo_s": SafeRange(
        "duration", _HOUR_S, "the data that restores and deploys replace is deleted after this time"
    ),
}
_SCHEDULES = ("schedule", "verify_schedule")
_CRON_RANGES = (60, 24, 31, 12, 7)
_STEP = re.compile(r"/0*([0-9]+)")


def list_risky_value_warnings(body: object) -> list[str]:
    """Return the warnings about risky values in a request's decoded body."""
    warnings = (
        list(_warn_about_nested_values(body, ""))
        if isinstance(body, Struct) and _list_checked_fields(type(body))
        else []
    )
    return warnings[:_MAX_WARNINGS]


def list_setting_warnings(command: AnyCommand) -> list[str]:
    """Return the warnings about a command that changes a setting, whose key is not in the request body."""
    if isinstance(command, SetSetting) and command.key in SETTINGS:
        return list(_warn_if_outside_safe_range(command.key, command.value, SETTINGS[command.key], has_units=False))
    return []


def _has_safe_range_rule(kind: type[Struct], name: str) -> bool:
    return (kind.__name__, name) in RULES or name in _SCHEDULES


@cache
def _list_checked_fields(kind: type[Struct]) -> list[str]:
    """Return the fields that have a rule or may contain nested fields that do. A body may have thousands of others."""

    def has_rule(inner: type[Struct]) -> bool:
        return any(_has_safe_range_rule(inner, name) for name in inner.__struct_fields__)

    return [
        each.name
        for each in list_fields(kind)
        if _has_safe_range_rule(kind, each.name) or contains_matching_struct(each.structs, has_rule)
    ]


def _warn_about_nested_values(value: Any, path: str) -> Iterator[str]:
    if isinstance(value, list | tuple):
        for number, item in enumerate(value):
            yield from _warn_about_nested_values(item, f"{path.removesuffix('.')}[{number}].")
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from _warn_about_nested_values(item, f"{path}{key}.")
    elif isinstance(value, Struct):
        for name in _list_checked_fields(type(value)):
            inner, rule = getattr(value, name), RULES.get((type(value).__name__, name))
            if rule is not None:
                yield from _warn_if_outside_safe_range(path + name, inner, rule)
            elif name in _SCHEDULES and isinstance(inner, str):
                yield from _warn_about_large_cron_steps(path + name, inner)
            else:
                yield from _warn_about_nested_values(inner, f"{path}{name}.")
        yield from _warn_about_field_combinations(value, path)


def _warn_if_outside_safe_range(field: str, value: object, rule: SafeRange, *, has_units: bool = True) -> Iterator[str]:
    if not isinstance(value, str | int | float):
        return
    try:
        amount = float({"duration": duration_s, "size": memory_bytes, "count": float}[rule.kind](value))  # type: ignore[arg-type]
    except ValueError, OverflowError:
        return  # The value is invalid, so the request is rejected elsewhere.
    if rule.least <= amount <= rule.most or (rule.zero_lifts and not amount):
        return
    text = str(value).strip()[:40]
    if rule.kind == "count":
        yield f"{field}: with {text}, {rule.effect}"
        return
    meaning = format_duration(amount) if rule.kind == "duration" else format_size(int(amount))
    guess = _suggest_unit(text, amount, rule, has_units=has_units) if 0 < amount < rule.least else ""
    yield f"{field}: {text} means {meaning}, so {rule.effect}{guess}"


def _suggest_unit(text: str, amount: float, rule: SafeRange, *, has_units: bool) -> str:
    """Return a hint, to append to a warning, about the unit that the user probably meant."""
    if rule.kind == "size":
        return f"; for megabytes write {text}M, for gigabytes {text}G" if text.isdecimal() else ""
    if not has_units:
        return f"; for {amount:g} days write {amount * _DAY_S:.0f}"
    if text.isdecimal():
        return f"; for hours write {text}h, for days {text}d"
    months = re.fullmatch(r"([0-9]+)m", text)
    return f"; m stands for minutes, so for months write {int(months[1]) * 30}d" if months else ""


def _warn_about_large_cron_steps(field: str, schedule: str) -> Iterator[str]:
    parts = schedule.split()
    for part, size in zip(reversed(parts), reversed((60, *_CRON_RANGES)), strict=False):
        if len(parts) >= len(_CRON_RANGES) and any(len(step) > 2 or int(step) > size for step in _STEP.findall(part)):
            yield (
                f"{field}: a step does not carry over beyond its field, which has {size} values, so {part[:20]} is due"
                " only at the first of them; for longer periods use the next field, as in 0 */2 * * *"
            )


def _warn_about_field_combinations(value: Any, path: str) -> Iterator[str]:
    kind = type(value).__name__
    if kind in _POLICIES and getattr(value, "pooled", None) is False and (getattr(value, "copies", None) or 1) > 1:
        yield f"{path}pooled: false has no effect, since a replicated volume is always in the storage pool"
    if kind == "ScheduleBody" and not any((*schedule_problems(value.schedule, "UTC"), *value.keep.problems())):
        first_s = next_due_s(value.schedule, "UTC", clock.now_s())
        period_s = next_due_s(value.schedule, "UTC", first_s) - first_s if math.isfinite(first_s) else math.inf
        if _HOUR_S <= value.keep.age_s < period_s < math.inf:
            yield (
                f"{path}keep.age: {format_duration(value.keep.age_s)} is less than the"
                f" {format_duration(period_s)} between"
                " two backups, so only the newest three are kept"
            )
