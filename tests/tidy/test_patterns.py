"""The regular expressions that read requests and commands admit no final line break and only digits of ASCII.

The patterns of fields are checked for each request, since stored values must decode: tests/api/test_patterns.py.
"""

import ast
import re

import pytest

from tests.tidy.sources import called, sources

STORED = {"consensus/model/sizes_and_durations.py"}
"""Files that also read what released versions have stored."""


def is_loose(call: ast.Call) -> bool:
    pattern = "".join(str(each.value) for each in ast.walk(call.args[0]) if isinstance(each, ast.Constant))
    parts, flags = re.findall(r"\\.|\[(?:\\.|[^]])+]|.", pattern), ast.unparse(call)
    ends_early = "$" in parts and "re.M" not in flags and called(call) != "re.fullmatch"
    return ends_early or (r"\d" in pattern and not pattern.startswith("b'") and "re.ASCII" not in flags)


def find_loose(text: str) -> list[int]:
    calls = (each for each in ast.walk(ast.parse(text)) if isinstance(each, ast.Call) and each.args)
    return [call.lineno for call in calls if called(call).startswith("re.") and is_loose(call)]


@pytest.mark.slow
def test_no_pattern_is_loose() -> None:
    assert find_loose('re.match("a$", x)\nre.compile(r"\\d")\nre.compile(r"[$]\\$\\Z")') == [1, 2]
    files = (each for each in sources("api", "consensus", "membership") if "import re\n" in each.text)
    found = [f"{each.name}:{line}" for each in files if each.name not in STORED for line in find_loose(each.text)]
    assert not found, r"write \Z for $, and [0-9] for \d: " + ", ".join(found)
