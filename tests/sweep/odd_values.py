"""Odd values for a field: well-formed for its type, but empty, huge, not ASCII, extreme or broken.

Texts are mostly valid ones with a flaw, since those get past the patterns and reach the code that uses them. No value
names a host that exists, other than the sealed host itself.
"""

import base64
import random
import re
from collections.abc import Mapping
from typing import Any

Schema = Mapping[str, Any]

_FLAWS = (
    *("\0", "\n", "\r\n", "\t", "\x1b[31m", "\x7f", "\x85", "\u2028", "\u202e", "\ufeff", "\ud800"),
    *("ä", "ß", "İ", "名", "🐝", "²", "٣"),
    *(
        " ",
        '"',
        "'",
        "\\",
        "#",
        "%",
        "%s",
        "%zz",
        "%0A",
        "%00",
        "%ff",
        "${x}",
        "{",
        "}",
        "{{",
        "[",
        "]",
        "(",
        ",",
        ";",
        "=",
        "*",
        "?",
    ),
    *(":", "@", "/", "//", "..", ".", "-", "_", "x" * 64, "9" * 30, "9" * 5000),
)
_TEXTS = ("", " ", ".", "..", "/", "-", "--x", "*", "null", "0", "-1", "x" * 300, "x" * 5000, "ä" * 200, "x" * 200_000)
_QUANTITIES = (
    *(
        "1073741824G",
        "1048576T",
        "1",
        "0",
        "0.0001",
        "1e9",
        "nan",
        "inf",
        "9" * 30,
        "9" * 400,
        "9" * 5000,
        "²",
        "٣",
        "0%",
    ),
    *("100%", "9" * 30 + "%", "0s", "1ms", "0.000001ms", "36500d", "876000h", "9" * 30 + "s"),
)
_TIMES = ("0001-01-01", "9999-12-31", "0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59-23:59", "1970-01-01T00:00:00Z")
_SCHEDULES = ("0 0 30 2 *", "*/0 * * * *", "0 0 29 2 1#5", "@reboot", "@every 0s", "* * * * * * *", "0-99 * * * *")
_PLACES = (
    *(
        "host.test:5l4",
        "host.test:0",
        "host.test:65536",
        "host.test:",
        "host.test:-1",
        "host.test:²",
        ":80",
        "[",
        "[::1",
    ),
    *("[::1]x", "[x]", "::1", "[::1%x]", "a..test", ".test", "müller.test", "xn--.test", "xn--a.test", "℀.test"),
    *("x" * 64 + ".test", "a." * 150 + "test", "127.0.0.256", "u:p@host.test", "%00.test", "host.test:" + "9" * 30),
)
_ADDRESSES = (
    "0.0.0.0",
    "::",
    "::1",
    "::1%lo",
    "::1%x;y\nz",
    "::ffff:127.0.0.1",
    "127.0.0.1",
    "0.0.0.0/0",
    "::/0",
    "127.0.0.1/33",
)
_WHOLE_NUMBERS = (0, 1, -1, 2, 255, 65535, 65536, 2**31, 2**32, 2**53 + 1, 2**63 - 1, 2**63, 2**64, -(2**63), 10**400)
_NUMBERS = (0.0, -0.0, 5e-324, 1e-9, 0.5, -1.0, 3e9, 1e18, 1e308, float("nan"), float("inf"), float("-inf"))
_ANYTHING = (None, True, 0, 1.5, "", "x", [], [None], [[]], {}, {"": None}, {"x": {}})
_URL = re.compile(r"(?P<scheme>[a-z+]+://)(?P<place>[^/]*)(?P<rest>.*)", re.DOTALL)
_ADDRESS = re.compile(r"\d+\.\d+\.\d+\.\d+(/\d+)?")


def odd_value(rng: random.Random, schema: Schema, valid: Any) -> Any:
    """A value instead of `valid`. `schema` is one alternative of the field's type; empty if it allows anything."""
    if "enum" in schema:
        return rng.choice([*schema["enum"], odd_text(rng, {}, str(valid))])
    if not schema and rng.random() < 0.3:
        return rng.choice(_ANYTHING)
    match schema.get("type") or json_type(valid):
        case "boolean":
            return not valid
        case "integer":
            return rng.choice([*_WHOLE_NUMBERS, *_bounds(schema) * 4])
        case "number":
            return rng.choice([*_NUMBERS, *_bounds(schema) * 2, 10**400])
        case "array":
            items = valid if isinstance(valid, list) else []
            return rng.choice([[], items * 2])
        case "object":
            return {}
    return odd_text(rng, schema, valid if isinstance(valid, str) else "1")


def odd_text(rng: random.Random, schema: Schema, valid: str) -> str:
    if schema.get("contentEncoding") == "base64":
        # The sample of a field that the request lacks may be any text.
        is_encoded = len(valid) % 4 == 0 and re.fullmatch(r"[A-Za-z0-9+/]*={0,2}", valid)
        data = base64.b64decode(valid) if is_encoded else valid.encode()
        return base64.b64encode(data[: rng.randrange(len(data) + 1)] + rng.randbytes(rng.randrange(9))).decode()
    if rng.random() < 0.4 and (of_its_kind := _of_the_same_kind(valid)):
        return rng.choice(of_its_kind)
    if rng.random() < 0.25:
        return rng.choice([*_TEXTS, valid.ljust(schema.get("maxLength", 1000), "x")])
    at = rng.choice([0, len(valid), len(valid), rng.randint(0, len(valid)), rng.randint(0, len(valid))])
    return valid[:at] + rng.choice(_FLAWS) + valid[at:]


def cannot_work(value: Any, valid: Any) -> bool:
    """Whether `value` replaces a URL, and has a server that cannot exist."""
    url = _URL.fullmatch(value) if _URL.fullmatch(str(valid)) and isinstance(value, str) else None
    return url is not None and url["place"] in ("host.test:5l4", "host.test:65536", "host.test:²", "[", "a..test")


def json_type(value: Any) -> str:
    names = {bool: "boolean", int: "integer", float: "number", list: "array", dict: "object"}
    return names.get(type(value), "string")


def _of_the_same_kind(valid: str) -> tuple[str, ...]:
    """Broken or extreme values of the kind that `valid` looks like."""
    if url := _URL.fullmatch(valid):
        return tuple(url["scheme"] + place + url["rest"] for place in ("", *_PLACES))
    if _ADDRESS.fullmatch(valid):
        return _ADDRESSES
    if re.fullmatch(r"[\w.]+:\d+|[\w.]+\.test", valid):
        return _PLACES
    if re.match(r"\d{4}-\d\d-\d\d", valid):
        return _TIMES
    if valid.count(" ") == 4 and "*" in valid:
        return _SCHEDULES
    return _QUANTITIES if re.fullmatch(r"[\d.]+[a-zA-Z%]{0,2}", valid) else ()


def _bounds(schema: Schema) -> list[Any]:
    return [schema[name] for name in ("minimum", "maximum", "exclusiveMinimum") if name in schema]
