"""Rules that catch faults and that no linter knows (TigerBeetle's `tidy.zig`)."""

import ast
import re

import pytest

from tests.tidy.sources import PACKAGES, lines, sources, swallows_everything

MAY_PRINT = (
    "hivemind/cli/",
    "hivemind/cloud/progress.py",
    "hivemind/installation/interpreter.py",
    "hivemind/installation/unpack.py",
    "runtime/engine/process/whoami.py",
)
"""The command line, a part of the install script, and a program that runs as a task: its output is its log."""
MAY_SLEEP = (
    "hivemind/cli/commands/admin/unfence.py",
    "runtime/volumes/pool/loop_device.py",
    "consensus/raft/durable_file.py",
    "hivemind/client/plain.py",
    "hivemind/installation/watcher.py",
    "hivemind/machine/systemd_service.py",
)
"""In a worker thread, to give the interpreter back to the loop between the pieces of a snapshot; and in commands."""


@pytest.mark.slow
def test_no_error_is_swallowed() -> None:
    found = [f"{source.name}:{line}" for source in sources(*PACKAGES, "scripts", "tests") for line in source.swallowing]
    assert not found, "catch a narrower error, or report it with `catch_and_report`: " + ", ".join(found)


def calls(function: str) -> list[tuple[str, int]]:
    """The files of the packages that call this function, with the line."""
    found = [(source.name, line) for source in sources(*PACKAGES) for name, line in source.calls if name == function]
    assert found, f"the search finds no call of {function}"
    return found


def test_only_programs_print() -> None:
    found = [f"{name}:{line}" for name, line in calls("print") if not name.startswith(MAY_PRINT)]
    assert not found, "return the text to the CLI, or log it: " + ", ".join(found)


def test_nothing_blocks_the_loop_by_sleeping() -> None:
    found = [f"{name}:{line}" for name, line in calls("time.sleep") if name not in MAY_SLEEP]
    assert not found, "use trio.sleep; in a thread or a command, add the file to MAY_SLEEP: " + ", ".join(found)


def test_nothing_is_pickled() -> None:
    """Unpickling runs code of whoever made the data, so no pickle is read from the network or a disk."""
    found = [
        f"{source.name}:{node.lineno}"
        for source in sources(*PACKAGES)
        for node in source.imports
        if imported(node) & {"pickle", "cPickle", "dill", "cloudpickle"}
    ]
    assert not found, "encode the data with msgspec: " + ", ".join(found)


def imported(node: ast.Import | ast.ImportFrom) -> set[str]:
    """The top-level modules that a statement imports."""
    match node:
        case ast.Import(names=names):
            return {alias.name.partition(".")[0] for alias in names}
        case ast.ImportFrom(module=str(module), level=0):
            return {module.partition(".")[0]}
    return set()


@pytest.mark.parametrize(
    ("code", "swallowed"),
    [
        ("try:\n  f()\nexcept Exception:\n  pass", True),
        ("try:\n  f()\nexcept:\n  ...", True),
        ("try:\n  f()\nexcept OSError:\n  pass", False),
        ("try:\n  f()\nexcept Exception:\n  log()", False),
    ],
)
def test_the_swallow_check_itself(code: str, swallowed: bool) -> None:
    handlers = [node for node in ast.walk(ast.parse(code)) if isinstance(node, ast.ExceptHandler)]
    assert [swallows_everything(handler) for handler in handlers] == [swallowed]


def test_a_deploy_needs_no_running_command() -> None:
    """A node deploys pushes without the command line."""
    needs = re.compile(r"click\.(Context|get_current_context|pass_context)")
    packages = ("hivemind/git_deploy_worker", "hivemind/progress", "hivemind/terminal")
    found = [place for place, line in lines(*packages) if needs.search(line)]
    assert not found, "pass the values as parameters: " + ", ".join(found)


def test_the_deploy_library_neither_prints_nor_exits() -> None:
    """An import rule keeps click away. These ways need no import of it."""
    forbidden = re.compile(r"\b(print|exit|_exit|quit)\(|SystemExit|sys\.(stdout|stderr)|structlog|logging")
    library = list(lines("hivemind/deploying"))
    found = [place for place, line in library if forbidden.search(line)]
    assert library, "the search finds no source"
    assert not found, "report an event, or raise an error: " + ", ".join(found)
