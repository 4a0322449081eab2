"""Tests variable interpolation in compose files, and the parsing of env files."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.compose_syntax.env_file import parse_env_variables
from api.compose_syntax.errors import ComposeError
from api.compose_syntax.interpolation import interpolate

SET = {"A": "1", "EMPTY": ""}


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("$A/${A}", "1/1"),
        ("$$A $${A}", "$A ${A}"),
        ("$ $1 $(A) ${NONE:-$2a$14$x}'$'", "$ $1 $(A) $2a$14'$'"),
        ("${NONE}", ""),
        ("${NONE-x} ${NONE:-x} ${EMPTY-x} ${EMPTY:-x}", "x x  x"),
        ("${A+x} ${A:+x} ${EMPTY+x} ${EMPTY:+x} ${NONE+x}", "x x x  "),
        ("${NONE:-${A}-${NONE:-z}}", "1-z"),
        ("${NONE:-:80:80}", ":80:80"),
        ("${A:?needed}", "1"),
    ],
)
def test_each_interpolation_syntax_is_expanded(text: str, value: str) -> None:
    assert interpolate(text, SET) == value


@pytest.mark.parametrize("text", ["${}", "${A", "${A:-x", "${A/x}", "${1}"])
def test_malformed_variables_are_refused(text: str) -> None:
    with pytest.raises(ComposeError):
        interpolate(text, SET)


@pytest.mark.slow
@given(st.text())
def test_escaped_text_stays_as_it_is(text: str) -> None:
    assert interpolate(text.replace("$", "$$"), SET) == text


def test_unset_variables_are_collected_unless_their_default_is_not_used() -> None:
    unset: set[str] = set()
    interpolate("$B ${C:-$D} ${A:-$E} ${A:+$F}", SET, unset=unset)
    assert unset == {"B", "D", "F"}


def test_env_file_lines_are_parsed() -> None:
    text = """\
# comment

A=2
export B=two words   # comment
C="x\\ny $A \\$A \\"q\\""
D='lit $A # no'
E=a#b
F = spaced
G: yaml
H=
HOME
NONE
J="multi
line"
K=${B}${Z:-def}
P.q=1
"""
    assert parse_env_variables(text, {"HOME": "/root"}) == {
        "A": "2",
        "B": "two words",
        "C": 'x\ny 2 $A "q"',
        "D": "lit $A # no",
        "E": "a#b",
        "F": "spaced",
        "G": "yaml",
        "H": "",
        "HOME": "/root",
        "J": "multi\nline",
        "K": "two wordsdef",
        "P.q": "1",
    }
    for end, inside in (("\r\n", "\r\n"), ("\r", "\n")):
        expected = parse_env_variables(text, {"HOME": "/root"}) | {"J": f"multi{inside}line"}
        assert parse_env_variables(text.replace("\n", end), {"HOME": "/root"}) == expected


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("X=#s3cret", "#s3cret"),
        ("X= # note", "# note"),
        ("X=a\t#b #c", "a\t#b"),
        (r'X="\a\b\f\v\c\0101\018\0"', "\a\b\f\v\\cA\\18\\"),
        ('X=${A:-{"a": {"b": 1}}}', "1"),
        ('X=${NONE:-{"a": {"b": 1}}}', '{"a": {"b": 1}}'),
        ("X=${A:-{}}", "1"),
        ("X=${A:-${NONE:?not needed}}", "1"),
        ("9LIVES=9\nlist[0]=0\nÜBER=ü\nX=${A}", "1"),
    ],
)
def test_env_file_edge_cases_match_docker_compose(line: str, value: str) -> None:
    assert parse_env_variables(line, SET)["X"] == value


def test_the_raw_format_ignores_quotes_and_variables() -> None:
    assert parse_env_variables('A="x" $B # c\n', raw=True) == {"A": '"x" $B # c'}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("A=1\n=2", "line 2: expected NAME=VALUE"),
        ("A=1\n\nB 2", "line 3: expected NAME=VALUE"),
        ('A="x', 'line 1: the quotation mark " of A is never closed'),
        ("A='x' y", "line 1: A has text after its closing quotation mark"),
        ("A=hunter2${", "line 1: A: expected ${NAME}"),
        ("A=${B:?set B}", "line 1: the variable B is required: set B"),
    ],
)
def test_malformed_env_file_lines_are_refused(text: str, message: str) -> None:
    with pytest.raises(ComposeError) as error:
        parse_env_variables(text)
    assert message in str(error.value)
    assert "hunter2" not in str(error.value)
