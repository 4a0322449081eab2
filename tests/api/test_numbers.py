"""Tests that each numeric request field has a rule that warns of harmful values, or is listed as harmless."""

from typing import get_args

import msgspec
import pytest

from api.admission.risky_value_warnings import RULES, SETTINGS, _warn_if_outside_safe_range, list_risky_value_warnings
from api.catalog import all_routes
from consensus.log.struct_fields import find_struct_types, walk_struct_types
from consensus.model.setting import get_setting_definitions

HARMLESS = {
    "counts recovery points, of which the newest always stays": """PointRetention.last PointRetention.daily
        PointRetention.weekly PointRetention.monthly keep_hours""",
    "is at most a minute, and a backup reports one that is too short": "max_freeze",
    "names something": """container_port host_port service_port target_port terminal_port port port_min port_max status
        uid gid fs_group group_add version pinned skipped revision approve StackUndoBody.number StackRollbackBody.deploy
        StackChangeUndoBody.deploy to value chat_id TemplateInstallBody.ports""",
    "is an order that the next one takes back": """replicas min max gpus cpu memory Resources.cpu_limit
        Defaults.cpu_limit ServiceChange.resources
        memswap_limit oom_score_adj ulimits soft hard weight weights percentage steps completions
        parallelism disk_size_gb monthly_cost_limit hourly_price sample_rate uses limit cpu_target tolerance hsts
        RateLimit.requests RateLimit.period RateLimit.burst Cors.max_age""",
    "only paces or ends work that can be repeated": """interval timeout timeout_seconds retries start_period
        healthy_threshold unhealthy_threshold max_attempts window backoff max_backoff backoff_limit retry_delay
        starting_deadline poll_interval session_timeout up_window down_window reschedule_after drain_timeout
        hold_timeout""",
    "sets the pace of an update, whose plan shows it": """min_available min_healthy progress_deadline max_failure_ratio
        max_unavailable max_surge batch_delay monitor verification_timeout keep_old duration""",
    "has Docker's meaning, which compose files rely on": "stop_grace_period max_files",
    "is a fact about a client's file, and is only compared": "SourceFacts.modified_at_s",
    "gets the warnings of the volume's copies": "copies",
    "is at most half of max_loss, which has a rule": "sync_interval",
}
HARMLESS_SETTINGS = ("scheduler.", "metrics.port", "tracing.sample_rate", "domains.http", "volumes.copies")


def has_number(annotation):
    is_struct = isinstance(annotation, type) and issubclass(annotation, msgspec.Struct)
    return not is_struct and (annotation in (int, float) or any(map(has_number, get_args(annotation))))


def list_numbers():
    bodies = {kind for route in all_routes() if route.body is not None for kind in find_struct_types(route.body)}
    fields = ((kind, field) for kind in walk_struct_types(bodies) for field in msgspec.structs.fields(kind))
    return {(kind.__name__, field.name) for kind, field in fields if has_number(field.type)}


def test_every_number_has_a_rule_or_is_harmless():
    harmless, numbers = {word for words in HARMLESS.values() for word in words.split()}, list_numbers()
    unjudged = {(kind, name) for kind, name in numbers - RULES.keys() if harmless.isdisjoint((name, f"{kind}.{name}"))}
    assert sorted(unjudged) == [], "give them a rule in api/admission/risky_value_warnings.py, or list them in HARMLESS"
    assert sorted(RULES.keys() - numbers) == []
    assert sorted(harmless - {word for kind, name in numbers for word in (name, f"{kind}.{name}")}) == []
    settings = {key for key, kind in get_setting_definitions().items() if type(kind.default) in (int, float)}
    assert {key for key in settings if not key.startswith(HARMLESS_SETTINGS)} == SETTINGS.keys()


@pytest.mark.parametrize(
    "rule", list(dict.fromkeys([*RULES.values(), *SETTINGS.values()])), ids=lambda rule: rule.effect[:30]
)
def test_a_rule_warns_only_outside_its_limits(rule):
    harmful = rule.most * 1.1 if not rule.least else rule.least / 2
    assert [rule.effect in text for text in _warn_if_outside_safe_range("field", harmful, rule)] == [True]
    assert not list(_warn_if_outside_safe_range("field", rule.least, rule))


def test_no_default_gets_a_warning():
    bodies = {kind for route in all_routes() if route.body is not None for kind in find_struct_types(route.body)}
    for kind in walk_struct_types(bodies):
        for field in msgspec.structs.fields(kind):
            if rule := RULES.get((kind.__name__, field.name)):
                assert not list(_warn_if_outside_safe_range(field.name, field.default, rule))
    assert not [
        text
        for key, rule in SETTINGS.items()
        for text in _warn_if_outside_safe_range(key, get_setting_definitions()[key].default, rule)
    ]
    assert list_risky_value_warnings(None) == []


def make_schedule(**more):
    return {"name": "s", "volume": "v", "schedule": "0 3 * * *", "target": {"type": "directory", "path": "/b"}, **more}


@pytest.mark.parametrize(
    ("method", "path", "body", "words"),
    [
        (
            "POST",
            "/backup-schedules",
            make_schedule(keep={"age": "30"}),
            ["keep.age: 30 means 30 seconds", "for days 30d"],
        ),
        ("POST", "/backup-schedules", make_schedule(keep={"age": "1m"}), ["60 seconds", "for months write 30d"]),
        (
            "POST",
            "/backup-schedules",
            make_schedule(keep={"age": "12h"}),
            ["less than the 24 hours between two backups"],
        ),
        (
            "POST",
            "/backup-schedules",
            make_schedule(schedule=f"*/{'9' * 150} * * * *"),
            ["schedule: a step", "60 values"],
        ),
        ("POST", "/volumes/create", {"name": "w", "size": 512}, ["size: 512 means 512 bytes", "write 512M"]),
        ("POST", "/volumes/create", {"name": "w", "copies": 2, "pooled": False}, ["pooled: false has no effect"]),
        ("PUT", "/config/volumes.undo_s", {"value": 7}, ["7 seconds", "for 7 days write 604800"]),
        ("POST", "/auth/api-keys", {"name": "ci", "expires_in": 90}, ["expires_in: 90 means 90 seconds"]),
        ("POST", "/tenants", {"name": "t", "resource_quotas": {"max_containers": 0}}, ["null lifts a quota"]),
        (
            "PUT",
            "/stacks/shop",
            {
                "compose": {
                    "services": {"a": {"image": "a", "volumes": [{"type": "volume", "source": "d", "target": "/d"}]}},
                    "volumes": {"d": {"x-hivemind": {"max_loss": "1s"}}},
                }
            },
            ["max_loss: 1"],
        ),
    ],
)
async def test_a_request_with_an_extreme_number_succeeds_with_a_warning(admin, method, path, body, words):
    await admin.send("POST", "/volumes/create", {"name": "v"})
    status, answer = await admin.send(method, path, body)
    assert status < 300, answer
    assert any(all(word in text for word in words) for text in answer["warnings"]), answer


async def test_reasonable_numbers_get_no_warning(admin):
    await admin.send("POST", "/volumes/create", {"name": "v"})
    body = make_schedule(keep={"age": "30d", "count": 7}, verify_schedule="*/15 */24 * * *")
    assert "warnings" not in (await admin.send("POST", "/backup-schedules", body))[1]
