"""Variable interpolation in compose files: ``$NAME``, ``${NAME}``, ``${NAME:-default}`` and the other forms."""

import re
from collections.abc import Mapping

from msgspec import Struct

from api.compose_syntax.errors import ComposeError, MalformedVariable
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge, check_nesting_depth, get_expansion_budget
from consensus.model.database_variables import FALLBACK_PREFIX

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_OPERATOR = re.compile(r":?[-?+]")
# Compose skips the character after an opening brace.
_BRACE = re.compile(r"\{.?|[}\n]")


class _Variables(Struct, frozen=True):
    """Variable values for interpolation. Each use counts against the size limit `allowance`."""

    values: Mapping[str, str]
    allowance: ExpansionBudget
    has_fallbacks: bool

    def get_and_count_value(self, name: str) -> str:
        return self.allowance.spend_text(self.values.get(name, ""))

    def choose_lookup_key(self, name: str) -> str:
        """Return the key to look up for `name`.

        This is the name itself or, if it is unset, the key of a fallback database URL.
        """
        is_filled = self.has_fallbacks and name not in self.values and FALLBACK_PREFIX + name in self.values
        return FALLBACK_PREFIX + name if is_filled else name


def interpolate(
    text: str,
    variables: Mapping[str, str],
    *,
    unset: set[str] | None = None,
    allowance: ExpansionBudget | None = None,
    has_fallbacks: bool = True,
) -> str:
    """Return `text` with its variables substituted. ``$$``, and a ``$`` that starts no variable, yield a dollar sign.

    An unset variable expands to "", and its name is added to `unset`. With `has_fallbacks`, an unset variable without a
    default expands to the URL of the stack's managed database that provides this variable, if any.

    Raises:
        ComposeError: a reference is malformed, a required variable (``${NAME:?message}``) has no value, or the values
            exceed `allowance`.
    """
    if "$" not in text:
        return text
    missing: set[str] = set() if unset is None else unset
    try:
        known = _Variables(variables, allowance or get_expansion_budget("variables"), has_fallbacks)
        return _expand_variables(text, known, missing, depth=0)
    except TooLarge as error:
        raise ComposeError(str(error)) from None


def _expand_variables(text: str, variables: _Variables, unset: set[str], *, depth: int) -> str:
    check_nesting_depth(depth)
    parts, at = [], 0
    while (dollar := text.find("$", at)) >= 0:
        parts.append(text[at:dollar])
        if text.startswith("${", dollar):
            value, at = _expand_braced_expression(text, dollar, variables, unset, depth)
        elif name := _NAME.match(text, dollar + 1):
            value, at = _look_up_variable(name[0], variables, unset), name.end()
        else:
            value, at = "$", dollar + (2 if text.startswith("$$", dollar) else 1)
        parts.append(value)
    return "".join([*parts, text[at:]])


def _expand_braced_expression(
    text: str, at: int, variables: _Variables, unset: set[str], depth: int
) -> tuple[str, int]:
    """Expand the ``${…}`` expression at `at`, and return its value and end offset.

    The word after the operator is evaluated only if it is used.
    """
    name = _NAME.match(text, at + 2)
    if name is None:
        raise _make_syntax_error(text)
    if text.startswith("}", name.end()):
        return _look_up_variable(name[0], variables, unset), name.end() + 1
    operator = _OPERATOR.match(text, name.end())
    if operator is None or (end := _find_closing_brace(text, operator.end())) < 0:
        raise _make_syntax_error(text)
    sign = operator[0][-1]
    key = variables.choose_lookup_key(name[0]) if sign == "?" else name[0]
    given = variables.values.get(key)
    has_value = bool(given) if operator[0].startswith(":") else given is not None
    if has_value is not (sign == "+"):
        return variables.get_and_count_value(key), end + 1
    word = _expand_variables(text[operator.end() : end], variables, unset, depth=depth + 1)
    if sign == "?":
        raise ComposeError(f"the variable {name[0]} is required{f': {word}' if word else ''}")
    return word, end + 1


def _find_closing_brace(text: str, at: int) -> int:
    """Return the offset of the brace that closes the word starting at `at`.

    That is the balancing brace, or else the last closing brace on the line, or else -1.
    """
    depth, last = 1, -1
    for found in _BRACE.finditer(text, at):
        if found[0] == "\n":
            if last >= 0:
                break
            continue
        last = found.end() - 1 if found[0].endswith("}") else last
        depth += 1 if found[0].startswith("{") else -1
        if not depth:
            break
    return last


def _look_up_variable(name: str, variables: _Variables, unset: set[str]) -> str:
    if (name := variables.choose_lookup_key(name)) not in variables.values:
        unset.add(name)
    return variables.get_and_count_value(name)


def _make_syntax_error(text: str) -> MalformedVariable:
    return MalformedVariable(f"expected ${{NAME}} or ${{NAME:-default}}, and $$ for a dollar sign, got {text!r}")
