"""Tests the resolution of names to row keys, against a model that identifies rows by namespace and name."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.model.namespace import domain, flatten_reference, format_for_url, qualify_name, split, strip_namespace
from consensus.store.name_resolution import (
    AmbiguousName,
    find_or_make_row_key,
    find_row_key,
    make_row_key,
    make_shortest_reference,
    resolve_reference,
    resolve_user_given_name,
)

NAMESPACES = st.sampled_from(["default", "shop", "dev", "web"])
NAMES = st.sampled_from(["web", "db", "shop", "a.b", "shop-web"])
ROWS = st.lists(st.tuples(NAMESPACES, NAMES), unique=True, max_size=12)
LEGACY = st.dictionaries(NAMES, NAMESPACES, max_size=3)
"""Rows stored while names were unique in the whole cluster. Their key is the name without a namespace."""


class Rows:
    """The keys that a cluster assigns, first to legacy rows and then to `new` rows in order."""

    def __init__(self, legacy: dict[str, str], new: list[tuple[str, str]]) -> None:
        self.homes = dict(legacy)
        self.keys = {(namespace, name): name for name, namespace in legacy.items()}
        for namespace, name in new:
            if (namespace, name) not in self.keys:
                key = make_row_key(self.homes.get, namespace, name)
                assert key not in self.homes
                self.homes[key] = namespace
                self.keys[namespace, name] = key


@given(LEGACY, ROWS)
def test_every_row_has_a_unique_key_that_its_namespace_and_name_resolve_to(
    legacy: dict[str, str], new: list[tuple[str, str]]
) -> None:
    rows = Rows(legacy, new)
    assert len(set(rows.keys.values())) == len(rows.keys) == len(rows.homes)
    for (namespace, name), key in rows.keys.items():
        assert (
            find_row_key(rows.homes.get, namespace, name)
            == find_or_make_row_key(rows.homes.get, namespace, name)
            == key
        )
        assert strip_namespace(key) == name
        assert split(key)[0] in (None, namespace)


@pytest.mark.slow
@given(LEGACY, ROWS, NAMESPACES, NAMES)
def test_a_missing_row_has_no_key_and_a_new_row_gets_an_unused_one(
    legacy: dict[str, str], new: list[tuple[str, str]], namespace: str, name: str
) -> None:
    rows = Rows(legacy, new)
    if (namespace, name) not in rows.keys:
        assert find_row_key(rows.homes.get, namespace, name) is None
        assert find_or_make_row_key(rows.homes.get, namespace, name) not in rows.homes


@pytest.mark.slow
@given(LEGACY, ROWS, NAMES, st.sets(NAMESPACES))
def test_an_unqualified_name_means_the_row_in_default_or_the_only_visible_one(
    legacy: dict[str, str], new: list[tuple[str, str]], name: str, readable: set[str]
) -> None:
    rows = Rows(legacy, new)

    def typed(reference: str, namespace: str | None = None) -> str:
        return resolve_user_given_name(
            rows.homes.get, rows.homes, reference, namespace=namespace, sees=readable.__contains__
        )

    visible = {namespace: key for (namespace, n), key in rows.keys.items() if n == name and namespace in readable}
    if "default" in visible:
        assert typed(name) == visible["default"]
    elif len(visible) == 1:
        assert [typed(name)] == list(visible.values())
    elif visible:
        with pytest.raises(AmbiguousName) as caught:
            typed(name)
        assert caught.value.candidates == sorted(qualify_name(namespace, name) for namespace in visible)
    for namespace in ("default", "shop", "dev", "web"):
        expected = find_or_make_row_key(rows.homes.get, namespace, name)
        assert typed(name, namespace) == typed(qualify_name(namespace, name)) == expected
        assert typed(qualify_name(namespace, name), "elsewhere") == expected


@given(LEGACY, ROWS, NAMESPACES)
def test_references_are_as_short_as_possible_and_resolve_to_the_same_row(
    legacy: dict[str, str], new: list[tuple[str, str]], namespace: str
) -> None:
    rows = Rows(legacy, new)
    for (owner, name), key in rows.keys.items():
        written = make_shortest_reference(rows.homes.get, namespace, key)
        assert resolve_reference(rows.homes.get, namespace, written, sees=lambda _: True) == key
        assert written == name or owner != namespace


def test_an_unqualified_reference_resolves_to_another_namespace_only_if_the_client_can_read_it() -> None:
    home = {"db": "default"}.get
    assert resolve_reference(home, "shop", "db", sees=lambda _: True) == "db"
    assert resolve_reference(home, "shop", "db", sees=lambda _: False) == "shop/db"
    assert resolve_reference({"db": "default", "shop/db": "shop"}.get, "shop", "db", sees=lambda _: True) == "shop/db"


@given(NAMESPACES, NAMES, NAMESPACES, NAMES)
def test_references_without_a_slash_are_unambiguous(one: str, name: str, other: str, other_name: str) -> None:
    """The cases include `web-db` in `shop` and `db` in `shop-web`."""
    references = {qualify_name(one, name), qualify_name(other, other_name), name, other_name}
    assert len({flatten_reference(reference) for reference in references}) == len(references)
    assert not any("/" in flatten_reference(reference) for reference in references)


def test_references_are_formatted_for_urls_domains_and_flat_names() -> None:
    assert (format_for_url("web"), format_for_url("shop/web")) == ("web", "web?namespace=shop")
    assert (domain("web"), domain("shop/web")) == ("web", "web.shop")
    assert (flatten_reference("web"), flatten_reference("shop/web")) == ("web", "web-IN-shop")
