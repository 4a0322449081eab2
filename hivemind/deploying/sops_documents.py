"""Rewrite SOPS-encrypted JSON and YAML documents with their decrypted values, as ``sops decrypt`` does.

Both formats are processed as syntax trees. Loading them into Python values would resolve merge keys, which are part of
the authenticated paths, and would change the spelling of numbers and timestamps. All functions raise ValueError for
corrupt input.
"""

import base64
import json
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import yaml

from consensus.encoding import bounded_yaml
from consensus.encoding.expansion_limits import TooLarge

OpenValue = Callable[[str, str], tuple[str, bytes] | None]
"""A callback that decrypts one scalar, given its text and path.

It returns the SOPS type and the plaintext, or None if the scalar is not encrypted.
"""
_Loader: Any = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_TAG = "tag:yaml.org,2002:"
_FLOAT = re.compile(r"-?[0-9]+(\.[0-9]+)?e[-+][0-9]+")
_GO_SPELLINGS = {"true": "True", "false": "False", "null": "", ".inf": "+Inf", "-.inf": "-Inf", ".nan": "NaN"}
"""How SOPS spells these scalars in its checksum and inside ciphertext."""
_YAML_SPELLINGS = {go: plain for plain, go in _GO_SPELLINGS.items()}
_UNAMBIGUOUS = re.compile(r"(?!(?:y|n|yes|no|on|off|true|false|null)\Z)[a-z/]", re.IGNORECASE)
_JSON_ESCAPES = {ord(each): f"\\u{ord(each):04x}" for each in "<>&\u2028\u2029"}


class _RawJsonNumber(str):
    """A JSON number, kept in its original spelling."""


def decrypt_json(data: bytes, open_value: OpenValue) -> bytes:
    """Return the decrypted JSON document, without its SOPS metadata."""

    def write(value: Any, path: str, indent: str) -> str:
        inner = indent + "\t"
        if isinstance(value, tuple | list):
            if isinstance(value, tuple):
                ends, items = (
                    "{}",
                    [f"{_quote_json_string(key)}: {write(item, f'{path}{key}:', inner)}" for key, item in value],
                )
            else:
                ends, items = "[]", [text for item in value if (text := write(item, path, inner))]
            return ends[0] + ",".join(inner + each for each in items) + indent + ends[1] if items else ends
        if type(value) is not str:
            literal = value if isinstance(value, _RawJsonNumber) else json.dumps(value)
            open_value(_normalize_scalar_for_checksum(literal), path)
            return literal
        kind, plain = open_value(value, path) or ("str", value.encode())
        text = plain.decode(errors="replace")
        if kind == "float":
            return _format_float_like_go(text, range(-6, 21), "+d")
        return {"comment": "", "int": text, "bool": text.lower()}.get(kind, _quote_json_string(text))

    pairs = json.loads(data, object_pairs_hook=tuple, parse_int=_RawJsonNumber, parse_float=_RawJsonNumber)
    return (write(tuple(pair for pair in pairs if pair[0] != "sops"), "", "\n") + "\n").encode()


def load_yaml(data: bytes) -> list[Any]:
    """Parse the non-empty YAML documents, keeping every scalar as a string."""
    try:
        return [each for each in bounded_yaml.load_all(data, _Loader) if each != ""]
    except (yaml.YAMLError, TooLarge) as error:
        raise ValueError from error


def decrypt_yaml(data: bytes, open_value: OpenValue) -> bytes:
    """Return the decrypted YAML documents, without SOPS metadata and comments.

    The caller must first validate `data` with `load_yaml`.
    """

    def convert(node: Any, path: str) -> yaml.Node | None:
        if isinstance(node, yaml.MappingNode):
            pairs = [(key, item) for key, item in node.value if path or key.value != "sops"]
            if len({key.value for key, _ in pairs}) < len(pairs):
                raise ValueError("duplicate key")
            return yaml.MappingNode(node.tag, [(key, convert(item, f"{path}{key.value}:")) for key, item in pairs])
        if isinstance(node, yaml.SequenceNode):
            return yaml.SequenceNode(node.tag, [each for item in node.value if (each := convert(item, path))])
        text = node.value if node.style else _normalize_scalar_for_checksum(node.value)
        if node.tag == f"{_TAG}binary":
            text = base64.b64decode(node.value).decode(errors="surrogateescape")
        opened = open_value(text, path)
        return node if opened is None else _make_yaml_scalar_node(*opened)

    documents = []
    with bounded_yaml.open_loader(data, _Loader) as loader:
        while loader.check_node():
            if isinstance(root := loader.get_node(), yaml.MappingNode) and (document := convert(root, "")):
                documents.append(document)
    # Without resolvers, the dumper leaves plain scalars plain, so they keep their types for every reader.
    written: str = yaml.serialize_all(documents, Dumper=yaml.BaseDumper, indent=4, width=1 << 30, allow_unicode=True)
    return written.encode()


def _make_yaml_scalar_node(kind: str, plain: bytes) -> yaml.ScalarNode | None:
    """Return the YAML node for a decrypted value, or None for a comment."""
    if kind == "comment":
        return None
    try:
        text = plain.decode()
    except UnicodeDecodeError:
        return yaml.ScalarNode(f"{_TAG}binary", base64.b64encode(plain).decode())
    style = None
    if kind in ("bool", "float"):
        text = _YAML_SPELLINGS.get(text) or (
            text if kind == "bool" else _format_float_like_go(text, range(-4, 6), "+03d")
        )
    elif kind not in ("int", "time"):
        if not text.replace("\n", "").isprintable():
            style = '"'
        else:
            style = "|" if "\n" in text else None if _UNAMBIGUOUS.match(text) else '"'
    return yaml.ScalarNode(f"{_TAG}str", text, style=style)


def _quote_json_string(text: str) -> str:
    return json.dumps(text, ensure_ascii=False).translate(_JSON_ESCAPES)


def _normalize_scalar_for_checksum(literal: str) -> str:
    """Return an unquoted scalar in the spelling that SOPS uses for its checksum."""
    if _FLOAT.fullmatch(literal):
        return format(Decimal(repr(float(literal))).normalize(), "f")
    return _GO_SPELLINGS.get(literal, literal)


def _format_float_like_go(text: str, plain_exponents: range, exponent_format: str) -> str:
    """Return a decimal number as Go writes it: in scientific notation unless its exponent is in `plain_exponents`."""
    mantissa, _, exponent = format(Decimal(repr(float(text))).normalize(), "e").partition("e")
    return text if int(exponent) in plain_exponents else f"{mantissa}e{int(exponent):{exponent_format}}"
