"""Messages are for people. Programs decide by typed fields, so that any message can be reworded.

Only consensus/model/legacy_messages.py reads sentences: those of older nodes, which stored nothing else.
"""

import ast
import re
from collections.abc import Callable, Iterator

import pytest

from tests.tidy.sources import PACKAGES, ROOT, sources

PARSING = frozenset({"startswith", "endswith", "partition", "rpartition", "split", "rsplit", "find", "index"})
MATCHING = frozenset({"match", "fullmatch", "search", "findall", "finditer"})
_CHOOSES_ADVICE = "chooses a hint for people by the words of engines and programs; nothing else depends on it"
EXCEPTIONS = {
    "consensus/model/legacy_messages.py": "the sentences of older nodes",
    "consensus/queries/alert_reconciliation.py": (
        "compares an alert with the text that it would have now, whatever the wording"
    ),
    "consensus/queries/root_causes.py": "words a report for people from deploys, which store only sentences",
    "api/views/log_excerpts.py": "stored alerts have log lines in their message, after a shared constant",
    "hivemind/progress/diagnosis.py": _CHOOSES_ADVICE,
    "hivemind/dashboard/static/pages/app/next-step.js": _CHOOSES_ADVICE,
    "hivemind/dashboard/static/parts/alerts.js": _CHOOSES_ADVICE,
    "hivemind/cli/error_handling.py": "rewords the errors of requests, by the patterns of client/error_text.py",
    "hivemind/dashboard/static/pages/deploy/compose-files.js": "finds the line that an error of a request names",
    "hivemind/dashboard/static/pages/stacks/atomic.js": "the refusal for a feature level has no code of its own",
    "hivemind/dashboard/static/parts/workloads.js": "nor has the refusal of a preview's settings",
    "api/formats/compose/extensions/routes.py": "a note about a file, which is not stored",
}
NOT_OURS = ("consensus/raft/", "runtime/engine/")
"""Their messages are those of PySyncObj and of container engines."""
_IN_SCRIPT = re.compile(
    r"""(message|reason)\??\.(includes|startsWith|endsWith|match|search|indexOf|split(?!\("\\n"\)))\b"""
    r"|\.(test|exec)\([^)]*\b(message|reason)\b|\.message [!=]== [\"'`]\w"
)


def is_message(node: ast.AST) -> bool:
    """Return whether the expression is a message, other than that of an exception."""
    match node:
        case ast.Attribute(value=ast.Name(id="error")):
            return False
        case ast.Attribute(attr=name) | ast.Name(id=name) | ast.Subscript(slice=ast.Constant(value=str(name))):
            return name.endswith("message")
        case ast.Call(func=ast.Attribute(attr="get"), args=[ast.Constant(value=str(name)), *_]):
            return name.endswith("message")
        case ast.Call(func=ast.Attribute(attr="lower" | "strip", value=inner)):
            return is_message(inner)
    return False


def is_fixed_text(node: ast.AST) -> bool:
    """Return whether the expression is a literal with words, or a constant."""
    name = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
    return name.isupper() or (isinstance(node, ast.Constant) and bool(node.value))


def is_error_text(node: ast.AST) -> bool:
    return isinstance(node, ast.Attribute | ast.Call) and ast.unparse(node) in ("error.message", "str(error)")


def list_parsers(tree: ast.AST, is_message: Callable[[ast.AST], bool] = is_message) -> Iterator[int]:
    """Yield the lines that look into a message. Cutting it to its first line is no parsing."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(func=ast.Attribute(attr=name, value=text), args=[first, *_]) if name in PARSING:
                is_parser = is_message(text) and ast.unparse(first) not in ("'\\n'", "chr(10)")
            case ast.Call(func=ast.Attribute(attr=name), args=arguments) if name in MATCHING:
                is_parser = any(map(is_message, arguments))
            case ast.Compare(ops=[ast.In() | ast.NotIn()], left=left, comparators=[right]):
                is_parser = is_message(right) or (is_message(left) and is_fixed_text(right))
            case ast.Compare(ops=[ast.Eq() | ast.NotEq()], left=left, comparators=[right]):
                is_parser = is_message(left) and is_fixed_text(right)
            case _:
                continue

        if is_parser:
            yield node.lineno


@pytest.mark.slow
def test_no_code_parses_a_message() -> None:
    modules = (each for each in sources(*PACKAGES) if "message" in each.text and not each.name.startswith(NOT_OURS))
    found = {each.name: list(list_parsers(ast.parse(each.text))) for each in modules}
    for path in (ROOT / "hivemind/dashboard/static").rglob("*.js"):
        lines = [] if "vendor" in path.parts else path.read_text().splitlines()
        found[path.relative_to(ROOT).as_posix()] = [n for n, line in enumerate(lines, 1) if _IN_SCRIPT.search(line)]
    parsers = {name: lines for name, lines in found.items() if lines and name not in EXCEPTIONS}
    assert not parsers, f"store the fact in a typed field, and decide by that: {parsers}"
    assert [name for name in EXCEPTIONS if not found.get(name)] == [], "remove these from EXCEPTIONS"


@pytest.mark.slow
def test_clients_match_the_text_of_api_errors_in_one_module() -> None:
    clients = ("hivemind/cli/", "hivemind/client/", "hivemind/deploying/", "hivemind/git_deploy_worker/")
    modules = (each for each in sources(*PACKAGES) if each.name.startswith((*clients, "hivemind/progress/")))
    assert sorted(each.name for each in modules if any(list_parsers(ast.parse(each.text), is_error_text))) == [
        "hivemind/cli/commands/images/push.py",  # an error of the local container engine
        "hivemind/client/error_text.py",
    ], "decide by the error's code, or add a function to hivemind/client/error_text.py"


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ("task.status.message.startswith('keeps crashing')", True),
        ("'no node fits' in task.placement_message", True),
        ("status.message == FENCED", True),
        ("re.search('port', container['message'])", True),
        ("'memory' in row.get('message').lower()", True),
        ("run.message.partition('\\n')", False),
        ("alert.message != wanted.message", False),
        ("'unknown parameter' in error.message", False),
    ],
)
def test_parsers_are_found(code: str, is_found: bool) -> None:
    assert any(list_parsers(ast.parse(code))) is is_found
