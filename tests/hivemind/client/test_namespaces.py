"""Tests how the client sends the namespace of a request."""

import re

import pytest

from api.catalog import all_routes
from consensus.model.app_spec import AppSpec
from hivemind.client.address import address
from hivemind.client.specs import name_of


@pytest.mark.parametrize(
    ("path", "namespace", "url"),
    [
        ("/apps/web", None, "/apps/web"),
        ("/apps/web", "shop", "/apps/web?namespace=shop"),
        ("/apps/dev%2Fweb/history", "shop", "/apps/web/history?namespace=dev"),
        ("/apps/web?namespace=dev", "shop", "/apps/web?namespace=dev"),
        ("/nodes/node-1", "shop", "/nodes/node-1"),
        ("/containers/web.1.a", "shop", "/containers/web.1.a"),
    ],
)
def test_the_namespace_is_a_parameter(path: str, namespace: str | None, url: str) -> None:
    assert address("http://n", path, namespace=namespace) == f"http://n/api{url}"


def test_only_operations_that_take_a_namespace_get_one() -> None:
    for route in all_routes():
        path = re.sub(r"\{\w+\}", "x", route.path)
        if address("", path, namespace="shop").endswith("namespace=shop"):
            listed = () if route.listing is None else route.listing.item.__struct_fields__
            own = [parameter.name for parameter in route.parameters]
            assert route.takes_namespace_parameter or "namespace" in (*listed, *own), route.name


def test_a_spec_is_addressed_in_its_own_namespace() -> None:
    """This includes `default`, because the client may use another namespace for bare names."""
    assert name_of({"name": "web"}) == "web"
    assert name_of({"name": "web", "namespace": "default"}) == "default/web"
    assert name_of(AppSpec(name="web", image="x")) == "web"
    assert name_of(AppSpec(name="web", image="x", namespace="shop")) == "shop/web"
    assert name_of({"name": "web", "namespace": "shop"}) == name_of({"name": "shop/web"}) == "shop/web"
