"""Code that addresses a process by its id expects that the process has just ended.

No check before the call can rule that out, and no test with real processes hits the moment reliably.
"""

import ast
from collections.abc import Iterator

import pytest

from tests.tidy.handlers import walk_with_handlers
from tests.tidy.sources import PACKAGES, called, sources

OF_OS = frozenset({"ProcessLookupError", "OSError"})
OF_PSUTIL = frozenset({"psutil.NoSuchProcess", "psutil.Error"})
ERRORS_BY_CALL = {"os.kill": OF_OS, "os.killpg": OF_OS, "os.getpgid": OF_OS, "psutil.Process": OF_PSUTIL}


def list_unguarded(tree: ast.AST) -> Iterator[int]:
    """Yield the lines of the calls that raise an error if their process has ended."""
    for node, caught in walk_with_handlers(tree):
        if isinstance(node, ast.Call) and node.args:
            errors = ERRORS_BY_CALL.get(called(node))
            if errors is not None and errors.isdisjoint(caught):
                yield node.lineno


@pytest.mark.slow
def test_no_call_fails_because_its_process_has_ended() -> None:
    calling = (each for each in sources(*PACKAGES) if any(call in each.text for call in ERRORS_BY_CALL))
    found = [f"{each.name}:{line}" for each in calling for line in list_unguarded(ast.parse(each.text))]
    assert not found, "catch ProcessLookupError or psutil.NoSuchProcess: " + ", ".join(found)


@pytest.mark.parametrize(
    ("code", "lines"),
    [
        ("if alive(pid):\n os.killpg(pid, 9)", [2]),
        ("with suppress(ProcessLookupError):\n os.kill(pid, 9)", []),
        ("with suppress(ProcessLookupError):\n psutil.Process(pid)", [2]),
        ("try:\n psutil.Process(pid)\nexcept (KeyError, psutil.Error):\n log()", []),
        ("try:\n wait()\nexcept OSError:\n os.kill(pid, 9)", [4]),
        ("psutil.Process()", []),
    ],
)
def test_unguarded_calls_are_found(code: str, lines: list[int]) -> None:
    assert list(list_unguarded(ast.parse(code))) == lines
