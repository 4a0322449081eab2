"""Tests that an OpenAPI schema's name depends neither on its module nor on other classes."""

import pytest
from msgspec import defstruct

from api.openapi.schemas import build_schemas
from consensus.model.service import ServiceChange


@pytest.mark.parametrize("module", ["here", "moved.there"])
@pytest.mark.parametrize("has_namesake", [False, True])
def test_an_explicit_name_is_used_in_keys_titles_and_references(module, has_namesake):
    named = defstruct("Item", [("size", int)], module=module, namespace={"__schema_name__": "old_shop.Item"})
    child = defstruct("Child", [("items", list[named] | None)], bases=(named,))
    others = [defstruct("Item", [], module="other")] * has_namesake
    schema_of, components = build_schemas([child, *others])
    titles = {name: schema["title"] for name, schema in components.items()}
    assert titles == {"Child": "Child", "old_shop.Item": "OldShopItem"} | ({"Item": "Item"} if others else {})
    assert components["Child"]["properties"]["items"]["anyOf"][0]["items"] == schema_of[named]
    assert schema_of[named] == {"$ref": "#/components/schemas/old_shop.Item"}


def test_a_new_class_cannot_rename_a_released_schema():
    with pytest.raises(ValueError, match="both have the schema name ServiceChange"):
        build_schemas([ServiceChange, dict[str, defstruct("ServiceChange", [])]])


def test_a_former_schema_name_is_kept_as_a_copy_with_its_former_title():
    schema_of, components = build_schemas([ServiceChange])
    assert schema_of[ServiceChange] == {"$ref": "#/components/schemas/ServiceChange"}
    alias = components["consensus.model.service.ServiceChange"]
    assert alias == components["ServiceChange"] | {"title": "ServiceServiceChange"}
