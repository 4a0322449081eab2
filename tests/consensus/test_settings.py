"""Tests the replicated cluster-wide settings (`hivemind admin config get` and `set`)."""

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.http_route import normalize_domain_to_ascii, validate_domain
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.setting import Setting, get_setting_definitions, read_settings_section
from consensus.outcomes import Refusal, RefusalCode
from consensus.replica.state_machine import StateMachine
from consensus.store.persistent_map import Map
from tests.consensus.making import Feed, facts


def test_every_setting_has_a_description_and_a_valid_default() -> None:
    for key, kind in get_setting_definitions().items():
        assert kind.description, key
        assert kind.parse_value(kind.default) == kind.default


def test_a_setting_applies_until_it_is_unset_and_survives_a_snapshot() -> None:
    feed = Feed()
    feed.accepted(c.SetSetting("scheduler.strategy", "BestFit"), c.SetSetting("scheduler.cpu_overcommit_ratio", 2))
    again = StateMachine()
    again.restore(feed.fsm.freeze()())
    for state in (feed.state, again.state):
        section = read_settings_section(state.settings, SchedulerSettings)
        assert section == SchedulerSettings(strategy="BestFit", cpu_overcommit_ratio=2.0)
    feed.accepted(c.UnsetSetting("scheduler.strategy"), c.UnsetSetting("scheduler.strategy"))
    assert read_settings_section(feed.state.settings, SchedulerSettings).strategy == "WorstFit"


@pytest.mark.parametrize(
    ("key", "value", "code", "message"),
    [
        ("scheduler.nope", 1, RefusalCode.NOT_FOUND, "scheduler.nope"),
        ("scheduler.cpu_overcommit_ratio", 0, RefusalCode.INVALID, "expected a number from 0.1 to 100, got 0"),
        ("scheduler.cpu_overcommit_ratio", "1.5", RefusalCode.INVALID, "got '1.5'"),
        ("scheduler.strategy", "Tetris", RefusalCode.INVALID, "BestFit"),
        ("scheduler.rebalance", 1, RefusalCode.INVALID, "expected true or false"),
        ("scheduler.random_seed", 1.5, RefusalCode.INVALID, "expected a whole number"),
    ],
)
def test_an_invalid_setting_is_refused_and_changes_nothing(
    key: str, value: Any, code: RefusalCode, message: str
) -> None:
    feed = Feed()
    outcome = feed(c.SetSetting(key, value))
    assert isinstance(outcome, Refusal)
    assert outcome.code is code
    assert message in outcome.message
    assert not feed.state.settings


def test_a_setting_is_unknown_until_all_nodes_support_it() -> None:
    feed = Feed(level=2)
    outcome = feed(c.SetSetting("images.prune", False))
    assert isinstance(outcome, Refusal)
    assert outcome.code is RefusalCode.NOT_FOUND
    assert "images.prune" in outcome.message
    assert not feed.state.settings


@pytest.mark.slow
@given(
    st.sampled_from(sorted(get_setting_definitions())),
    st.booleans() | st.integers(-5, 500) | st.floats(-2, 200) | st.text(max_size=3),
)
@example("domains.api", "A.B")
def test_values_stored_by_other_versions_are_valid_or_replaced_by_the_default(key: str, value: Any) -> None:
    section = read_settings_section(
        Map({key: Setting(key=key, value=value, set_at_s=1.0)}), get_setting_definitions()[key].section
    )
    found = getattr(section, key.partition(".")[2])
    if key == "domains.api" and found:
        assert found == validate_domain(normalize_domain_to_ascii(value))
    else:
        assert found in (value, get_setting_definitions()[key].default)


@pytest.mark.parametrize(("field", "value"), [("trusted_proxies", "10.0.0.0/99"), ("email", "a b"), ("http_port", 0)])
def test_invalid_domain_settings_report_the_expected_value(field: str, value: str | int) -> None:
    with pytest.raises(ValueError, match=rf"^domains\.{field}: expected .*, got {value!r}"):
        get_setting_definitions()[f"domains.{field}"].parse_value(value)


def test_the_http_and_https_ports_must_differ() -> None:
    feed = Feed()
    feed.accepted(c.AddNode("n1", facts()))
    feed.accepted(c.SetSetting("domains.https_port", 8443))
    assert isinstance(feed(c.SetSetting("domains.http_port", 8443)), Refusal)
    feed.accepted(c.SetSetting("domains.http_port", 443))
    outcome = feed(c.UnsetSetting("domains.https_port"))
    assert isinstance(outcome, Refusal)
    assert "expected two ports, got 443 twice" in outcome.message
