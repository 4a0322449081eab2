"""Tests that the synchronous client matches the code generated from the async client."""

import ast

import pytest

from hivemind.client._sync.methods import SyncMethods
from scripts.sync_client import targets


@pytest.mark.slow
def test_the_generated_sync_client_is_up_to_date() -> None:
    """But for its format, which is another with another release of ruff."""
    stale = [
        path.name
        for path, text in targets().items()
        if not path.exists() or dump_ast(path.read_text()) != dump_ast(text)
    ]
    assert not stale, "run scripts/sync_client.py"


def dump_ast(source: str) -> str:
    return ast.dump(ast.parse(source))


def test_the_sync_client_contains_no_await() -> None:
    import inspect

    functions = [value for value in vars(SyncMethods).values() if callable(value)]
    assert not any(inspect.iscoroutinefunction(function) for function in functions)
