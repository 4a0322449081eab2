"""Replaces variables in texts: ``$NAME``, ``${NAME}``, ``${NAME:-default}`` and the other forms of compose files."""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec import Struct

from api.formats.compose.loader.errors import ComposeError, MalformedVariable
from consensus.model.expansion import Allowance, TooLarge, check_depth

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATOR = re.compile(r":?[-?+]")


class _Variables(Struct, frozen=True):
    """The values of variables. Each use of one is counted."""

    values: Mapping[str, str]
    allowance: Allowance

    def use(self, name: str) -> str:
        return self.allowance.spend_text(self.values.get(name, ""))


def interpolate(
    text: str, variables: Mapping[str, str], *, unset: set[str] | None = None, allowance: Allowance | None = None
) -> str:
    """Return `text` with the values of its variables. ``$$`` is a dollar sign, and so is ``$`` before anything else.

    Names of variables that have no value are added to `unset`; their value is "".

    Raises:
        ComposeError: a form is malformed, a required variable (``${NAME:?message}``) has no value, or the values
            exceed `allowance`.
    """
    if "$" not in text:
        return text
    missing: set[str] = set() if unset is None else unset
    try:
        value, end = _read(text, 0, _Variables(variables, allowance or Allowance("variables")), missing, depth=0)
    except TooLarge as error:
        raise ComposeError(str(error)) from None
    assert end == len(text)
    return value


def _read(text: str, at: int, variables: _Variables, unset: set[str], *, depth: int) -> tuple[str, int]:
    """Return the text from `at` on and where it ends: at the end, or at a `depth` before the brace that closes a
    default."""
    check_depth(depth)
    inner = depth > 0
    parts: list[str] = []
    while at < len(text):
        if inner and text[at] == "}":
            break
        if text[at] != "$":
            end = at + 1
            while end < len(text) and text[end] != "$" and not (inner and text[end] == "}"):
                end += 1
            parts.append(text[at:end])
            at = end
        elif text.startswith("$$", at):
            parts.append("$")
            at += 2
        elif text.startswith("${", at):
            value, at = _expand_braced(text, at, variables, unset, depth)
            parts.append(value)
        elif name := _NAME.match(text, at + 1):
            parts.append(_look_up(name[0], variables, unset))
            at = name.end()
        else:
            parts.append("$")
            at += 1
    return "".join(parts), at


def _expand_braced(text: str, at: int, variables: _Variables, unset: set[str], depth: int) -> tuple[str, int]:
    """Return the value of the form ``${…}`` at `at`, and where it ends."""
    name = _NAME.match(text, at + 2)
    if name is None:
        raise _make_syntax_error(text)
    if text.startswith("}", name.end()):
        return _look_up(name[0], variables, unset), name.end() + 1
    operator = _OPERATOR.match(text, name.end())
    if operator is None:
        raise _make_syntax_error(text)
    given = variables.values.get(name[0])
    has_value = bool(given) if operator[0].startswith(":") else given is not None
    uses_word = has_value is (operator[0][-1] == "+")
    # A word that is not used must not report its own variables.
    word, end = _read(text, operator.end(), variables, unset if uses_word else set(), depth=depth + 1)
    if not text.startswith("}", end):
        raise _make_syntax_error(text)
    if operator[0][-1] == "?" and not has_value:
        raise ComposeError(f"the variable {name[0]} is required{f': {word}' if word else ''}")
    if operator[0][-1] == "+":
        return (word if has_value else ""), end + 1
    return (variables.use(name[0]) if has_value else word), end + 1


def _look_up(name: str, variables: _Variables, unset: set[str]) -> str:
    if name not in variables.values:
        unset.add(name)
    return variables.use(name)


def _make_syntax_error(text: str) -> MalformedVariable:
    return MalformedVariable(f"expected ${{NAME}} or ${{NAME:-default}}, and $$ for a dollar sign, got {text!r}")
