"""Parses env files: ``.env``, the files that `env_file` names, and files that users import.

The syntax is that of Docker Compose. A line is ``NAME=value``, also after ``export``, or ``NAME: value``. Values in
quotes may span lines. Double quotes allow escapes such as ``\\n``, and single quotes only ``\\'``. ``#`` after a value
and a space begins a comment. A test compares generated files with the real program.

All functions raise ComposeError. The message begins with the line number, as in ``line 3:``, and never contains a
variable's value.
"""

import re
from collections import ChainMap
from collections.abc import Collection, Iterator, Mapping
from typing import cast

from msgspec import Struct

from api.compose_syntax.errors import ComposeError, MalformedVariable
from api.compose_syntax.interpolation import interpolate
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge, get_expansion_budget
from consensus.model.database_variables import FALLBACK_PREFIX

_NAME = re.compile(r"[^\S\n]*(?:export[^\S\n]+)?(?P<name>[\w.\[\]-]+)[^\S\n]*(?P<sign>[=:]|(?=#|\n|\Z))")
_IMPORTED_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")
_QUOTED = {
    "'": re.compile(r"'(?P<text>(?:[^'\\]|\\.)*)'", re.DOTALL),
    '"': re.compile(r'"(?P<text>(?:[^"\\]|\\.)*)"', re.DOTALL),
}
_REST = re.compile(r"[^\S\n]*(?:#[^\n]*)?(?:\n|\Z)")
_LEADING_SPACE = " \t\v\f\r\x85\xa0"
_REFERENCE = r"\$(?:\{(?P<braced>[^}\n]*)\}|(?P<bare>[A-Za-z_][A-Za-z0-9_]*))"
_ESCAPE = re.compile(r"\\(?P<escape>0[0-9]{0,3}|.)", re.DOTALL)
_SPECIAL = {'"': re.compile(f"{_ESCAPE.pattern}|{_REFERENCE}", re.DOTALL), "": re.compile(_REFERENCE)}
_ESCAPES = dict(zip('abfnrtv"\\$', '\a\b\f\n\r\t\v"\\$', strict=True))
_CURLY = "\u201c\u201d\u201e\u2018\u2019\u201a\u00ab\u00bb"


class Assignment(Struct, frozen=True):
    """One variable assignment in an env file.

    Attributes:
        text: the raw value, without any surrounding quotes; None if the line has only a name.
        quote: the quotation mark around the value, or "".
    """

    line: int
    name: str
    text: str | None
    quote: str = ""


def parse_env_variables(
    text: str,
    variables: Mapping[str, str] = {},
    *,
    raw: bool = False,
    allowance: ExpansionBudget | None = None,
    warnings: list[str] | None = None,
) -> dict[str, str]:
    """Parse an env file and return its variables in order.

    Values may refer to `variables`, which take precedence, and to earlier variables in the file. A name without a value
    takes its value from `variables`, or is omitted. With `raw`, quotes, dollar signs and trailing comments are part of
    the value. A warning is appended to `warnings` for each line that is ignored or refers to an unset variable.
    """
    found: dict[str, str] = {}
    known, allowance = (
        ChainMap(cast("dict[str, str]", variables), found),
        allowance or get_expansion_budget("variables"),
    )
    warnings = [] if warnings is None else warnings
    for one in split_assignments(text, raw=raw):
        if one.text is None:
            if one.name in variables:
                found[one.name] = variables[one.name]
            else:
                # Do not quote the word, since it may be a fragment of a secret key.
                warnings.append(f"line {one.line} is ignored: expected NAME=VALUE")
        elif raw:
            found[one.name] = one.text
        elif one.quote == "'":
            found[one.name] = one.text.replace("\\'", "'")
        else:
            value, unset = one.text, set[str]()
            if one.quote:
                value = _ESCAPE.sub(lambda match: "$$" if match[1] == "$" else _unescape(match[1]), value)
            try:
                found[one.name] = interpolate(value, known, unset=unset, allowance=allowance)
            except MalformedVariable:
                expected = "expected ${NAME} or ${NAME:-default}, and $$ for a dollar sign"
                raise ComposeError(f"line {one.line}: {one.name}: {expected}") from None
            except ComposeError as error:
                raise ComposeError(f"line {one.line}: {error}") from None
            if unset:
                advice = "use single quotes to keep a dollar sign"
                warnings.append(f"line {one.line}: {one.name} refers to an unset variable, which is empty; {advice}")
    return found


def parse_standalone_env_file(text: str, kept: Collection[str] = ()) -> tuple[dict[str, str], list[str], list[str]]:
    """Parse a ``.env`` that is not part of a project, and return (variables, warnings, names to expand).

    `kept` names the variables that hold the URLs of the stack's managed databases. A reference to such a variable is
    preserved, for the cluster to expand later.
    """
    warnings: list[str] = []
    # No valid value contains a NUL.
    marks = {FALLBACK_PREFIX + name: f"\0{{{name}}}" for name in kept if "\0" not in text}
    found = parse_env_variables(text, marks, allowance=ExpansionBudget("variables"), warnings=warnings)
    templates = {
        name: value.replace("$", "$$").replace("\0{", "${") for name, value in found.items() if marks and "\0{" in value
    }
    return found | templates, warnings, list(templates)


def parse_env_file_for_import(text: str, *, expand: bool | None = None) -> dict[str, str]:
    """Parse an env file for import. Every variable needs a value, and the last duplicate wins.

    If `expand` is true, ``$NAME`` in a value refers to an earlier variable in the file, as in Docker Compose. If false,
    it is literal text, as in many libraries. If None, such a value is rejected. In single quotes it is always literal.
    """
    variables: dict[str, str] = {}
    allowance = ExpansionBudget("variables")
    for one in split_assignments(text):
        if one.text is None or not _IMPORTED_NAME.fullmatch(one.name):
            raise _make_syntax_error(one.line)
        if one.text[:1] and one.text[0] in _CURLY and not one.quote:
            mark = one.text[0]
            raise ComposeError(f"line {one.line}: {one.name} begins with the quotation mark {mark}: use \" or '")
        if one.quote == "'":
            variables[one.name] = one.text.replace("\\'", "'")
        else:
            variables[one.name] = _expand_value(one, one.text, variables, expand, allowance)
    return variables


def split_assignments(text: str, *, raw: bool = False) -> Iterator[Assignment]:
    text = text.removeprefix("\ufeff")
    if raw or "\n" not in text:
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    at, counted, line = 0, 0, 1
    while at < len(text):
        line, counted = line + text.count("\n", counted, at), at
        if (blank := _REST.match(text, at)) is not None:
            at = blank.end()
            continue
        found = _NAME.match(text, at)
        if found is None:
            raise _make_syntax_error(line)
        name, at = found["name"], found.end()
        end = text.find("\n", at)
        end = len(text) if end < 0 else end
        if not found["sign"]:
            yield Assignment(line, name, None)
        elif raw:
            yield Assignment(line, name, text[at:end])
        else:
            at += len(text[at:end]) - len(text[at:end].lstrip(_LEADING_SPACE))
            quote = text[at : at + 1]
            if quote in _QUOTED:
                value, at = _read_quoted_value(text, at, line, name)
                yield Assignment(line, name, value, quote)
                continue
            yield Assignment(line, name, text[at:end].partition(" #")[0].rstrip())
        at = end + 1


def _read_quoted_value(text: str, at: int, line: int, name: str) -> tuple[str, int]:
    """Return the text inside the quotes that open at `at`, and the offset of the next line."""
    found = _QUOTED[text[at]].match(text, at)
    if found is None:
        raise ComposeError(f"line {line}: the quotation mark {text[at]} of {name} is never closed")
    rest = _REST.match(text, found.end())
    if rest is None:
        raise ComposeError(f"line {line}: {name} has text after its closing quotation mark")
    return found["text"], rest.end()


def _unescape(escape: str) -> str:
    """Decode the backslash sequence `escape` in a double-quoted value. ``\\0101`` is the octal code of A."""
    if not escape.startswith("0"):
        return _ESCAPES.get(escape, f"\\{escape}")
    digits = escape[1:]
    return chr(int(digits, 8)) if re.fullmatch("[0-3][0-7][0-7]", digits) else f"\\{digits}"


def _make_syntax_error(line: int) -> ComposeError:
    return ComposeError(f"line {line}: expected NAME=VALUE")


def _expand_value(
    one: Assignment, text: str, variables: Mapping[str, str], expand: bool | None, allowance: ExpansionBudget
) -> str:
    """Return `text` with its escapes and references replaced."""

    def replaced(match: re.Match[str]) -> str:
        escape = match.groupdict().get("escape")
        if escape is not None:
            return _unescape(escape)
        where = f"line {one.line}: {one.name}"
        if expand is None:
            raise ComposeError(
                f"{where} has a $ before a name: --expand inserts that variable of the file, --no-expand keeps the text"
            )
        name = match["bare"] or match["braced"]
        if expand and name not in variables:
            raise ComposeError(f"{where} refers to ${name}, which the file does not set before")
        try:
            return allowance.spend_text(variables[name]) if expand else match[0]
        except TooLarge as error:
            raise ComposeError(f"{where}: {error}") from None

    return _SPECIAL[one.quote].sub(replaced, text)
