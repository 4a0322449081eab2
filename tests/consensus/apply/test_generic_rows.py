"""Tests commands that only create, update or delete one row."""

from dataclasses import replace

import pytest

from consensus import commands as c
from consensus.model.event import EventType
from consensus.model.network_policy import NetworkPolicy
from consensus.outcomes import Refusal, RefusalCode
from consensus.store import tables
from consensus.store.tables import TABLE_OF
from tests.consensus.making import Feed


def test_a_row_is_created_replaced_and_deleted() -> None:
    feed = Feed()
    feed.accepted(c.CreateNetworkPolicy(NetworkPolicy(name="a", description="one")))
    feed.accepted(c.UpdateNetworkPolicy(NetworkPolicy(name="a")))
    assert feed.state.network_policies["a"].description == ""
    feed.accepted(c.DeleteNetworkPolicy("a"))
    assert not feed.state.network_policies


@pytest.mark.parametrize("command", [c.UpdateNetworkPolicy(NetworkPolicy(name="a")), c.DeleteNetworkPolicy("a")])
def test_changing_a_missing_row_is_refused_with_its_name(command: c.AnyCommand) -> None:
    refusal = Feed()(command)
    assert isinstance(refusal, Refusal)
    assert (refusal.code, refusal.message) == (RefusalCode.NOT_FOUND, "there is no network policy 'a'")


def test_a_table_with_an_event_kind_emits_events(monkeypatch: pytest.MonkeyPatch) -> None:
    feed = Feed()
    feed.accepted(c.CreateNetworkPolicy(NetworkPolicy(name="a")))
    assert feed.fsm.events.freeze().events == ()
    monkeypatch.setattr(tables, "TABLE_OF", {NetworkPolicy: replace(TABLE_OF[NetworkPolicy], kind="service")})
    feed.accepted(c.UpdateNetworkPolicy(NetworkPolicy(name="a")))
    (event,) = feed.fsm.events.freeze().events
    assert (event.type, event.resources, event.data["name"]) == (EventType.SERVICE_UPDATED, ["service/a"], "a")
