"""Tests that each resource type is complete in the API. A failure names the file to change."""

import importlib
import typing
from pathlib import Path

import pytest

import api.routes
from api.catalog import all_routes
from api.dispatch.crud_resource import CrudResource
from api.routes.resource_types import RESOURCE_TYPES
from api.views.app import AppDetail
from consensus.commands import AnyCommand
from consensus.commands.base import CreateRow
from consensus.model.app_spec import AppSpec
from consensus.store.tables import find_command_table

MODULES = sorted(path.stem for path in Path(api.routes.__file__).parent.glob("*.py") if path.stem != "__init__")
CREATED = [kind for kind in typing.get_args(AnyCommand) if issubclass(kind, CreateRow)]


@pytest.mark.parametrize("name", MODULES)
def test_the_routes_of_each_module_are_served(name: str) -> None:
    module = importlib.import_module(f"api.routes.{name}")
    served = {route.name for route in all_routes()}
    missing = [route.name for route in getattr(module, "ROUTES", ()) if route.name not in served]
    assert not missing, f"api/routes/resource_types.py: add {name} to MODULES, or {', '.join(missing)} are not served"


@pytest.mark.parametrize("command", CREATED, ids=lambda command: command.__name__)
def test_every_row_that_can_be_created_can_be_read(command: type[CreateRow[typing.Any]]) -> None:
    table = find_command_table(command)
    described = table.name in {noun.table for noun in RESOURCE_TYPES}
    assert described, (
        f"api/routes/{table.name}.py: describe {table.row.__name__} with declare_crud_resource, and list it in NOUNS"
    )


@pytest.mark.parametrize(
    "noun", [noun for noun in RESOURCE_TYPES if isinstance(noun, CrudResource)], ids=lambda noun: noun.name
)
def test_a_plain_resource_type_has_all_five_crud_routes(noun: CrudResource) -> None:
    methods = sorted(route.method for route in all_routes() if route.path in (noun.path, noun.item_path))
    complete = methods == ["DELETE", "GET", "GET", "POST", "PUT"]
    assert complete, f"api/routes/{noun.table}.py: ROUTES lacks the routes of make_crud_routes; there are {methods}"


def test_the_detail_of_an_app_has_every_field_of_its_spec() -> None:
    missing = sorted({*AppSpec.__struct_fields__} - {*AppDetail.__struct_fields__})
    assert not missing, f"api/views/app.py: add {', '.join(missing)} to AppDetail"
