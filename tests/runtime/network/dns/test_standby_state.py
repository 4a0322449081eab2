"""Tests that the DNS standby's copy of the state yields the same responses as the daemon's."""

import ast
import inspect
from pathlib import Path
from typing import Any

import dns.message
import dns.reversename
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.tenant import Tenant
from consensus.queries.network import shared_names
from consensus.store.state import State
from consensus.store.tables import TABLES
from runtime.network.dns import responses, standby_state
from runtime.network.dns.clients import ClientIdentifier
from runtime.network.dns.standby_state import ROW_TYPES, StateCopy
from tests.runtime.network.nft.test_isolation import APPS, TENANTS, cluster, run

_NOBODY: frozenset[str] = frozenset()


def _answers(state: State, like: State) -> list[object]:
    """The answers from `state` to each container of `like`, about all names there."""
    addresses = [str(task.status.ip_address) for task in like.tasks.values()]
    names = [dns.reversename.from_address(address).to_text() for address in addresses]
    for app in like.apps.values():
        bare = app.name.rpartition("/")[2]
        names += [bare, f"{bare}.{app.spec.namespace}", f"1.{bare}", f"vip.{bare}"]
    queries = [dns.message.make_query(name, "ANY", id=1).to_wire() for name in names]
    clients = {ClientIdentifier(state).find_by_address(state, address) for address in addresses}
    return [
        (client, responses.answer_query(state, _NOBODY, query, tcp=False, client=client))
        for client in sorted(filter(None, clients), key=lambda client: client.key)
        for query in queries
    ]


@pytest.mark.slow
@given(APPS, TENANTS, st.booleans())
@settings(max_examples=15)
def test_a_copy_that_follows_the_writes_answers_like_the_state(apps: Any, tenants: Any, deletes: bool) -> None:
    feed, copy = cluster(), StateCopy()

    def send(keys: Any) -> None:
        for update in standby_state.encode_updates(feed.state, keys, feed.fsm.index, _NOBODY):
            copy.apply(update)

    send(standby_state.list_keys(feed.state))
    feed.fsm.add_write_listener(lambda written: send(key for key in written if key[0] in ROW_TYPES))
    for name, level in tenants.items():
        about = {"owner_id": "u1", "namespaces": [name], "isolation_level": level}
        feed.accepted(c.CreateTenant(Tenant(id=name, name=name, created_at_s=1.0, updated_at_s=1.0, **about)))
    for number, (namespace, networks, internal) in enumerate(apps):
        fields = {"namespace": namespace, "networks": networks, "internal": internal, "ports": [Port(80)]}
        run(feed, f"a{number}", f"10.244.0.{number + 2}", **fields)
    before = feed.state
    if deletes:
        feed.accepted(c.DeleteApp(min(feed.state.apps)))
    copied = copy.decode()
    assert all(getattr(copied, table) == getattr(feed.state, table) for table in ROW_TYPES)
    assert _answers(copied, before) == _answers(feed.state, before) != []


def test_a_partial_change_has_no_effect() -> None:
    """The daemon may be killed between two messages. A task without its spec would fail every query of its node."""
    feed, copy = cluster(), StateCopy()
    *rows, commit = standby_state.encode_updates(feed.state, standby_state.list_keys(feed.state), 7, {"n9"})
    assert not any(map(copy.apply, rows))
    assert (copy.commit, copy.decode()) == (None, State())
    assert copy.apply(commit)
    assert (copy.commit, copy.decode().nodes) == (
        standby_state.BatchCommitMarker(7, frozenset({"n9"})),
        feed.state.nodes,
    )


def test_the_standby_state_includes_every_table_used_for_responses() -> None:
    """Follows the attributes of `state` in the package through the methods of `State`."""

    def attributes(source: str, *holders: str) -> set[str]:
        found = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Attribute))
        return {node.attr for node in found if ast.unparse(node.value).rpartition(".")[2] in holders}

    files = (*Path(responses.__file__).parent.glob("*.py"), Path(shared_names.__file__))
    used = set().union(*(attributes(file.read_text(), "state") for file in files))
    (definition,) = ast.parse(inspect.getsource(State)).body
    methods = {node.name: ast.unparse(node) for node in ast.walk(definition) if isinstance(node, ast.FunctionDef)}
    while more := {name for method in used & methods.keys() for name in attributes(methods[method], "self")} - used:
        used |= more
    # `spec_of` reads these only for the mounts of a spec, on which no answer depends.
    used -= {"app_volumes", "task_volumes"}
    assert used & {*TABLES, "cluster", "specs"} == ROW_TYPES.keys()
