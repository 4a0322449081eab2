"""Tests that caching of compiled routes does not change the generated configuration."""

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.model.certificate import Certificate, PemBundle
from consensus.model.domain_settings import DomainSettings
from consensus.model.route_login import RouteLogin
from consensus.store.persistent_map import Map
from consensus.store.state import State
from runtime.proxy import config
from runtime.proxy.config_assembly import ProxyNodeFacts, assemble_config
from runtime.proxy.memo import Memo
from tests.consensus.making import CLUSTER
from tests.runtime.proxy.test_config import _HASH, target

USERS = {}
NODE = ProxyNodeFacts(
    node_id="n1",
    addresses=("127.0.0.1",),
    api="http://127.0.0.1:4483",
    api_socket=None,
    folder=Path("/run/proxy"),
    relay=lambda backend: Path("/run/relay"),
    secret=lambda namespace, name: USERS[name],
    token_key=lambda: bytes(32),
)
CERTIFICATES = Map({"a.test": Certificate(name="a.test", source="cluster", created_at_s=0, updated_at_s=0)})
_TARGETS = st.builds(
    target,
    st.sampled_from(["web", "shop"]),
    ports=st.sampled_from([(), (80,), (80, 81)]),
    domain=st.sampled_from(["a.test", "*.a.test"]),
    path=st.sampled_from(["/", "/x", "/%78"]),
    tls=st.sampled_from(["off", "auto"]),
    basic_auth=st.sampled_from([None, "users"]),
    login=st.sampled_from([None, RouteLogin(groups=("staff",))]),
)
_SURROUNDINGS = st.fixed_dictionaries(
    {
        "user": st.sampled_from(["ann", "bob"]),
        "tenant": st.sampled_from([None, "acme"]),
        "chain": st.sampled_from(["old", "new"]),
        "https_port": st.sampled_from([443, 8443]),
        "api": st.sampled_from(["", "hive.test"]),
    }
)


def make(targets, memo, *, user="ann", tenant=None, chain="old", **domain_settings):
    USERS["users"] = f"{user}:{_HASH}".encode()
    return assemble_config(
        NODE,
        State(
            cluster=CLUSTER, certificates=CERTIFICATES, tenant_by_namespace=Map({"default": tenant} if tenant else {})
        ),
        targets,
        settings=DomainSettings(**domain_settings),
        opened=frozenset({80, 443, 8443}),
        overlay=None,
        bundles={"a.test": PemBundle(chain=chain, key="key")},
        refused={},
        memo=memo,
    )


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.lists(_TARGETS, min_size=1, max_size=4), st.lists(st.tuples(st.integers(0, 15), _SURROUNDINGS), max_size=5))
def test_memoized_configurations_equal_uncached_ones(targets, history):
    memo = Memo()
    for mask, surroundings in history:
        some = [each for number, each in enumerate(targets) if not mask >> number & 1]
        assert make(some, memo, **surroundings) == make(some, None, **surroundings)


def test_only_new_routes_are_compiled_and_removed_ones_are_evicted(monkeypatch):
    compiled, sections = [], config._render_target_sections
    monkeypatch.setattr(
        config, "_render_target_sections", lambda one, *more: compiled.append(one.app) or sections(one, *more)
    )
    memo, targets = Memo(), [target(name, domain=f"{name}.test") for name in "abc"]
    for some in (targets[:2], targets, targets[1:], targets):
        make(some, memo)
    assert compiled == ["a", "b", "c", "a"]
