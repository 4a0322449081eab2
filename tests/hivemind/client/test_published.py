"""Tests that programs written for the released client run unchanged."""

import importlib
import inspect
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import fields

from hivemind.client import Client
from scripts.clients.published import published_python

METHODS = (Path(__file__).parent / "published_methods.txt").read_text().splitlines()
"""Name and parameters of each method of version 0.2.0."""


@pytest.mark.parametrize("line", METHODS, ids=lambda line: line.partition("(")[0])
def test_each_published_method_call_is_still_accepted(line: str) -> None:
    name = line.partition("(")[0]
    released = _list_parameters(_resolve_function(line))
    present = _list_parameters(getattr(Client, name))
    takes_all = any(each.kind is each.VAR_KEYWORD for each in present)
    by_name = {each.name: each for each in present}
    for place, old in enumerate(released):
        if old.kind is old.POSITIONAL_OR_KEYWORD:
            assert (present[place].name, present[place].kind) == (old.name, old.kind)
        elif old.kind is old.KEYWORD_ONLY and not takes_all:
            assert old.name in by_name
        if old.default is not old.empty and old.name in by_name:
            assert by_name[old.name].default is not old.empty
    known = {each.name for each in released}
    assert all(each.default is not each.empty or each.name in known for each in present if each.kind < each.VAR_KEYWORD)


def _resolve_function(line: str) -> Callable[..., Any]:
    scope: dict[str, Any] = {}
    exec(f"def {line}: ...", scope)
    function: Callable[..., Any] = scope[line.partition("(")[0]]
    return function


def _list_parameters(function: Callable[..., Any]) -> list[inspect.Parameter]:
    return list(inspect.signature(function).parameters.values())


@pytest.mark.parametrize("name", published_python())
def test_each_published_model_keeps_its_import_path_and_fields(name: str) -> None:
    known = published_python()[name]
    model = getattr(importlib.import_module(f"hivemind.client.models.{known.module}"), name)
    present = {field.name: field for field in fields(model)}
    assert all(present[field].required for field, source in known.fields.items() if " = " not in source)
    assert not any(present[field].required for field, source in known.fields.items() if " = " in source)
