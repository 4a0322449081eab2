"""Tests the packet rules for network isolation against a reference model of allowed connections."""

from collections.abc import Mapping, Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.overlay_network import OverlayMode
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.tenant import Tenant
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.ruleset import Ruleset, diff_rulesets
from tests.consensus.making import Feed, facts, spec

NETWORKS = st.lists(st.sampled_from(["front", "back", "shared"]), unique=True, max_size=3)
APPS = st.lists(st.tuples(st.sampled_from(["shop", "blog"]), NETWORKS, st.booleans()), min_size=1, max_size=6)
TENANTS = st.dictionaries(st.sampled_from(["shop", "blog"]), st.sampled_from(["soft", "network_only"]))


def cluster() -> Feed:
    feed = Feed()
    about = replace(facts(1), overlay=OverlayMode.VXLAN)
    feed.accepted(c.AddNode("n1", about), c.StartNode("n1", "b1", about))
    return feed


def run(feed: Feed, name: str, address: str, **fields: Any) -> str:
    """Runs a container of a new app, and returns its id."""
    outcome = feed.accepted(c.DeployApp(replace(spec(name, 1), **fields)))
    (task_id,) = outcome.task_ids  # type: ignore[union-attr]
    feed.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
    feed.report(TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=address), task_id)
    return str(task_id)


def passes(ruleset: Ruleset, source: str, target: str) -> bool:
    """Follows the rules for a connection between two containers."""
    sets = ruleset.sets
    if "isolated" not in sets or target not in sets["isolated"].elements:
        return "confined" not in sets or source not in sets["confined"].elements
    chain = ruleset.chains[str(sets["isolated"].elements[target])]
    allowed = [rule[0]["match"]["right"].removeprefix("@") for rule in chain.rules if "match" in rule[0]]
    return any(source in sets[name].elements for name in allowed)


@pytest.mark.slow
@given(APPS, TENANTS)
@settings(deadline=None, max_examples=100)
def test_the_rules_match_the_reference_model(
    apps: Sequence[tuple[str, list[str], bool]], tenants: Mapping[str, Any]
) -> None:
    """Also if the apps come one by one, in which case earlier ones without networks become members later."""
    feed, compiler = cluster(), RulesetCompiler("n1")
    for name, level in tenants.items():
        about = {"owner_id": "u1", "namespaces": [name], "isolation_level": level}
        feed.accepted(c.CreateTenant(Tenant(id=name, name=name, created_at_s=1.0, updated_at_s=1.0, **about)))
    compiler.update(feed.state, (), {})
    for number, (namespace, networks, internal) in enumerate(apps):
        fields = {"namespace": namespace, "networks": networks, "internal": internal}
        run(feed, f"a{number}", f"10.244.0.{number + 2}", **fields)
        ruleset = compiler.update(feed.state, {f"{namespace}/a{number}"}, {})
    assert ruleset is not None
    again = RulesetCompiler("n1").update(feed.state, feed.state.workload_names, {})
    assert again == ruleset
    tasks = feed.state.tasks.values()
    isolations = {
        task.status.ip_address: feed.state.find_network_isolation(feed.state.resolve_task_spec(task)) for task in tasks
    }
    for source, own in isolations.items():
        for target, other in isolations.items():
            assert own is not None
            assert other is not None
            assert passes(ruleset, str(source), str(target)) == own.may_connect(other), (own, other)
    internal_ones = {address for address, own in isolations.items() if own is not None and own.internal}
    assert set(ruleset.sets["internal"].elements if "internal" in ruleset.sets else ()) == internal_ones


def test_a_container_restart_changes_only_set_elements() -> None:
    """Such changes are encoded as netlink messages, while others start the nft command."""
    feed, compiler = cluster(), RulesetCompiler("n1")
    run(feed, "db", "10.244.0.2", networks=["back"])
    before = compiler.update(feed.state, {"db"}, {})
    assert before is not None
    (task,) = feed.tasks("db")
    status = TaskStatus(state=TaskState.RUNNING, restart_count=1, health=Health.HEALTHY, ip_address="10.244.0.9")
    for reported in (replace(task.status, state=TaskState.FAILED), status):
        feed.report(reported, task.id)
        after = compiler.update(feed.state, {"db"}, {})
        assert after is not None
        kinds = {
            kind for command in diff_rulesets(before, after) for described in command.values() for kind in described
        }
        assert "set" not in kinds
        assert kinds <= {"element", "chain", "rule"}

        before = after


def test_no_network_rules_exist_without_networks() -> None:
    feed, compiler = cluster(), RulesetCompiler("n1")
    run(feed, "db", "10.244.0.2", namespace="shop")
    ruleset = compiler.update(feed.state, {"shop/db"}, {})
    assert ruleset is not None
    assert "networks" not in ruleset.chains
