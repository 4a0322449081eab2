"""Converts the strings in a compose file to the types of their fields.

Each function raises ComposeError for an invalid value, naming its location `place`.
"""

import re
from typing import Any

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.yaml_parsing import ResetTag

_TRUE, _FALSE = ("true", "yes", "y", "on", "1"), ("false", "no", "n", "off", "0")
FLAGS = dict.fromkeys(_TRUE, True) | dict.fromkeys(_FALSE, False)
_WORD = re.compile(r"""(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\])+""", re.DOTALL)
_PART = re.compile(r"""'(?P<plain>[^']*)'|"(?P<quoted>(?:\\.|[^"\\])*)"|(?P<bare>\\.|[^'"\\]+)""", re.DOTALL)
_ESCAPES = {"n": "\n", "t": "\t"}
_OCTAL = re.compile(r"[-+]?0[0-7]+")
_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([kmgtp]?)(?:i?b)?", re.IGNORECASE | re.ASCII)


def parse_text(value: Any, place: str) -> str:
    if not isinstance(value, str):
        raise ComposeError(f"{place}: expected a text, got {_describe_value_type(value)}")
    return value


def parse_optional_text(value: Any, place: str) -> str | None:
    return None if value is None else parse_text(value, place)


def parse_boolean(value: Any, place: str) -> bool:
    given = parse_text(value, place).lower()
    if given in FLAGS:
        return FLAGS[given]
    raise ComposeError(f"{place}: expected true or false, got {value!r}")


def parse_integer(value: Any, place: str) -> int:
    """Parse a whole number. As in docker compose, ``0755`` is octal, and ``09`` is nine."""
    text = parse_text(value, place)
    try:
        return int(text, 8 if _OCTAL.fullmatch(text) else 10 if text.isdecimal() else 0)
    except ValueError:
        raise ComposeError(f"{place}: expected a whole number, got {value!r}") from None


def parse_number(value: Any, place: str) -> float:
    try:
        return float(parse_text(value, place))
    except ValueError:
        raise ComposeError(f"{place}: expected a number, got {value!r}") from None


def parse_size(value: Any, place: str) -> str:
    """Convert a size to a string with its number of bytes, as `docker compose config` does. ``-1`` is unlimited."""
    given = parse_text(value, place).strip()
    match = _SIZE.fullmatch(given)
    if match is None:
        if given == "-1":
            return given
        raise ComposeError(f"{place}: expected a size such as 64m or 1gb, got {value!r}")
    return str(int(float(match[1]) * 1024 ** " kmgtp".index(match[2].lower() or " ")))


def parse_mapping(value: Any, place: str) -> dict[str, Any]:
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise ComposeError(f"{place}: expected a mapping, got {_describe_value_type(value)}")
    return value


def parse_list(value: Any, place: str) -> list[Any]:
    if value is None:
        return []
    if not isinstance(value, list):
        raise ComposeError(f"{place}: expected a list, got {_describe_value_type(value)}")
    return value


def parse_string_list(value: Any, place: str) -> list[str]:
    return [parse_text(item, f"{place}[{i}]") for i, item in enumerate(parse_list(value, place))]


def parse_string_or_list(value: Any, place: str) -> list[str]:
    return [value] if isinstance(value, str) else parse_string_list(value, place)


def parse_key_value_pairs(value: Any, place: str) -> dict[str, Any]:
    """Parse ``{A: 1}`` or ``["A=1", "B"]`` into a mapping of strings.

    A name without a value maps to None. A `!reset` marker is preserved.
    """
    if isinstance(value, list):
        split = [item.partition("=") for item in parse_string_list(value, place)]
        return {name: given if equals else None for name, equals, given in split}
    return {
        name: item if isinstance(item, ResetTag) else parse_optional_text(item, f"{place}.{name}")
        for name, item in parse_mapping(value, place).items()
    }


def parse_labels(value: Any, place: str) -> dict[str, Any]:
    """Parse ``{A: 1}`` or ``["A=1", "B"]`` into a mapping of labels. A name without a value maps to ""."""
    return {name: "" if given is None else given for name, given in parse_key_value_pairs(value, place).items()}


def parse_command(value: Any, place: str) -> list[str] | None:
    """Parse a command. A string is split into words as in a shell, but no other shell syntax applies.

    Unlike in a shell, a backslash in double quotes escapes every character. ``\\n`` is a new line, and ``\\t`` a tab.
    """
    if not isinstance(value, str):
        return None if value is None else parse_string_list(value, place)
    words = _WORD.findall(value)
    if _WORD.sub("", value).strip():
        raise ComposeError(f"{place}: expected a closing quotation mark in {value!r}")
    return ["".join(map(_unquote_word_part, _PART.finditer(word))) for word in words]


def _unquote_word_part(part: re.Match[str]) -> str:
    if part["plain"] is not None:
        return part["plain"]
    return re.sub(
        r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), part[part.lastgroup or 0], flags=re.DOTALL
    )


def _describe_value_type(value: Any) -> str:
    if isinstance(value, dict):
        return "a mapping"
    return "a list" if isinstance(value, list) else "nothing" if value is None else repr(value)
