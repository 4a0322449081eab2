"""Tests the in-memory usage history."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from runtime.usage_history import store as stores
from runtime.usage_history.series import NONE, Sample
from runtime.usage_history.store import KEPT_SLOTS, SLOT_S, ContainerOwner, RequestSamples, UsageStore
from runtime.usage_history.usage import UsageQuery

WEB, DB = ContainerOwner("web", "default"), ContainerOwner("shop/db", "shop")
NODE = (1.0, 100.0, 0.0, 0.0, NONE)


def sample(cpu: float, memory: float = 10.0) -> Sample:
    return (cpu, memory, 5.0, 6.0, NONE)


def query(first: int, last: int, slots: int = 1, **more: str) -> UsageQuery:
    times = {"since_s": first * SLOT_S + 1.0, "until_s": last * SLOT_S + 1.0}
    return UsageQuery(by="container", step_s=slots * SLOT_S, **times, **more)  # type: ignore[arg-type]


def test_only_the_last_containers_of_deleted_apps_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "MAX_DELETED_CONTAINERS", 2)
    store = UsageStore("node")
    store.add_slot_samples(0, NODE, {"web.1": (WEB, sample(1.0))})
    for slot in range(1, 6):
        store.add_slot_samples(slot, NODE, {f"gone.{slot}": (ContainerOwner(f"gone-{slot}", "default"), sample(1.0))})
        store.drop_deleted_app_history(lambda owner: owner == WEB)
    assert [series.name for series in store.read(query(0, 5))] == ["gone.4", "gone.5", "web.1"]


def test_app_usage_is_the_sum_of_its_containers_usage() -> None:
    """A replica is replaced in the middle of an interval, and the next interval was not sampled."""
    store = UsageStore("n1")
    for slot in range(100, 104):
        old = {"web.1.aa": (WEB, sample(1.0))} if slot < 102 else {"web.1.bb": (WEB, sample(2.0))}
        store.add_slot_samples(slot, NODE, {**old, "web.2.cc": (WEB, sample(0.5)), "db.1.dd": (DB, sample(4.0))})
    asked = query(100, 107, 4)
    rows = {row.name: row.usage.cpu for row in store.read(asked)}
    assert rows == {"db.1.dd": [4.0, None], "web.1.aa": [0.5, None], "web.1.bb": [1.0, None], "web.2.cc": [0.5, None]}
    apps = {(row.name, row.namespace): row.usage for row in store.read(replace(asked, by="app"))}
    assert apps["web", "default"].cpu == [2.0, None]
    assert apps["web", "default"].memory == [20.0, None]
    assert apps["web", "default"].connections == [None, None]
    assert [row.name for row in store.read(replace(asked, namespace="shop", app="db"))] == ["db.1.dd"]
    (node,) = store.read(replace(asked, by="node"))
    assert (node.name, node.usage.cpu) == ("n1", [1.0, None])


def test_containers_outside_the_interval_are_omitted() -> None:
    store = UsageStore("n1")
    store.add_slot_samples(100, NODE, {"web.1.aa": (WEB, sample(1.0))})
    store.add_slot_samples(101, NODE, {"web.1.bb": (WEB, sample(1.0))})
    assert [row.name for row in store.read(query(101, 101))] == ["web.1.bb"]


def test_a_clock_that_is_set_back_or_far_ahead_does_no_harm() -> None:
    store = UsageStore("n1")
    for slot in (100, 99, 100, 100 + 10 * KEPT_SLOTS):
        store.add_slot_samples(slot, NODE, {"web.1.aa": (WEB, sample(slot))})
    assert store.node.end - store.node.start == 1
    assert [row.usage.cpu for row in store.read(query(slot, slot))] == [[float(slot)]]


def test_samples_of_a_clock_that_was_far_ahead_do_not_block_later_ones() -> None:
    store = UsageStore("n1")
    for slot in (100 + 10 * KEPT_SLOTS, 100):
        store.add_slot_samples(slot, NODE, {"web.1.aa": (WEB, sample(slot))})
    assert [row.usage.cpu for row in store.read(query(100, 100))] == [[100.0]]


def test_many_containers_shorten_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "MAX_SAMPLES", 1000)
    store = UsageStore("n1")
    for slot in range(200):
        store.add_slot_samples(slot, NODE, {f"web.{number}": (WEB, sample(1.0)) for number in range(10)})
    (row,) = store.read(replace(query(0, 199), by="app"))
    known = sum(value is not None for value in row.usage.cpu)
    assert 50 < known <= 100
    assert row.usage.cpu[-1] == 10.0


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(1, 5), st.floats(0, 100, width=32)), min_size=1, max_size=30), st.integers(1, 7))
def test_means_match_a_naive_computation(steps: list[tuple[int, float]], slots: int) -> None:
    store, slot, samples = UsageStore("n1"), 1000, {}
    for gap, cpu in steps:
        slot += gap
        samples[slot] = cpu
        store.add_slot_samples(slot, NODE, {"web.1.aa": (WEB, sample(cpu))})
    restored = UsageStore("n1")
    restored.restore(store.serialize())
    for each in (store, restored):
        (row,) = each.read(query(1000, slot, slots))
        for number, value in enumerate(row.usage.cpu):
            begin = (1000 // slots + number) * slots
            inside = [samples[i] for i in range(begin, begin + slots) if i in samples]
            expected = None if not inside else math.fsum(inside) / len(inside)
            assert value == (expected if expected is None else pytest.approx(expected, rel=1e-5, abs=1e-30))


def test_requests_are_attributed_to_nodes_apps_and_containers() -> None:
    """The app `shop/db` has no container on the node, which leads requests to one on another."""
    store = UsageStore("n1")
    requests = RequestSamples(
        {WEB: (4.0, 1.0, 0.5), DB: (2.0, 0.0, 0.5)},
        {"web.1.aa": (WEB, (3.0, 0.0, 0.5)), "db.1.bb": (DB, (2.0, 0.0, 0.5))},
    )
    for slot in range(100, 102):
        store.add_slot_samples(slot, NODE, {"web.1.aa": (WEB, sample(1.0))}, requests)
    restored = UsageStore("n1")
    restored.restore(store.serialize())
    for each in (store, restored):
        apps = {row.name: row.usage for row in each.read(replace(query(100, 102), by="app"))}
        assert apps["web"].requests == [4.0, 4.0, None]
        assert (apps["shop/db"].requests, apps["shop/db"].cpu) == ([2.0, 2.0, None], [None, None, None])
        (node,) = each.read(replace(query(100, 101), by="node"))
        assert (node.usage.requests, node.usage.errors, node.usage.response) == ([6.0, 6.0], [1.0, 1.0], [1.0, 1.0])
        containers = {row.name: row for row in each.read(query(100, 100))}
        assert containers["web.1.aa"].usage.requests == [3.0]
        assert (containers["db.1.bb"].usage.requests, containers["db.1.bb"].usage.memory) == ([2.0], [None])
        assert containers["db.1.bb"].namespace == "shop"


def test_requests_to_many_replicas_shorten_only_their_own_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "MAX_REQUEST_SAMPLES", 1000)
    store = UsageStore("n1")
    for slot in range(200):
        led = {f"web.{number}": (WEB, (1.0, 0.0, 0.1)) for number in range(10)}
        store.add_slot_samples(slot, NODE, {"web.0": (WEB, sample(1.0))}, RequestSamples({WEB: (10.0, 0.0, 1.0)}, led))
    row = next(row for row in store.read(query(0, 199)) if row.name == "web.0")
    assert None not in row.usage.cpu
    assert 50 < sum(value is not None for value in row.usage.requests) <= 100
    (app,) = store.read(replace(query(0, 199), by="app"))
    assert None not in app.usage.requests


def test_a_query_for_a_namespace_reads_only_its_series() -> None:
    store = UsageStore("node")
    store.add_slot_samples(0, NODE, {"web.1": (WEB, sample(1.0)), "db.1": (DB, sample(1.0))})
    assert [series.name for series in store.read(query(0, 0, namespace="shop"))] == ["db.1"]
