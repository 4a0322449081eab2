"""Finds out which errors are caught around a node of a syntax tree."""

import ast
from collections.abc import Iterator

from tests.tidy.sources import called


def list_caught(node: ast.AST) -> Iterator[str]:
    """Yield the errors that `node` catches in its body."""
    match node:
        case ast.Try(handlers=handlers):
            for kinds in filter(None, (handler.type for handler in handlers)):
                yield from map(ast.unparse, kinds.elts if isinstance(kinds, ast.Tuple) else (kinds,))
        case ast.With(items=items):
            for call in (item.context_expr for item in items):
                if isinstance(call, ast.Call) and called(call).endswith("suppress"):
                    yield from map(ast.unparse, call.args)


def walk_with_handlers(node: ast.AST, caught: frozenset[str] = frozenset()) -> Iterator[tuple[ast.AST, frozenset[str]]]:
    """Yield `node` and all nodes below it, each with the errors that are caught between it and `node`."""
    yield node, caught
    for child in ast.iter_child_nodes(node):
        is_in_body = isinstance(node, ast.Try | ast.With) and child in node.body
        yield from walk_with_handlers(child, caught.union(list_caught(node)) if is_in_body else caught)
