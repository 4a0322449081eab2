"""Read API request bodies from YAML and JSON files, in any common text encoding."""

import json
import re
from decimal import Decimal
from pathlib import Path
from typing import Any

import click
lazy import yaml
lazy from msgspec import inspect

from api.formats import text_files
from hivemind.deploying.input_files import read
lazy from consensus.encoding import bounded_yaml
lazy from consensus.encoding.expansion_limits import TooLarge

BODY_FILE = click.Path(exists=True, allow_dash=True, path_type=Path)
"""The type of a command's `--file`."""
_NUMBER = re.compile(r"-?(0|[1-9][0-9]{0,17})(\.[0-9]{1,17})?")
_TEXT_FIELDS = ("env", "environment", "labels", "ports")
"""Fields whose scalars are kept as strings.

Otherwise YAML would read `0755`, `1.10` and `22:22` as numbers, and `yes` as true.
"""
_FIELDS_ACCEPTING_OFF = ("encryption", "policy", "probe", "proxy_protocol", "tls")
"""Fields that accept the word `off` or `no`, which YAML would otherwise read as false."""


def read_body(file: Path) -> dict[str, Any]:
    """Parse `file` as a YAML or JSON mapping; `-` is standard input. Raises click.UsageError if that fails."""
    try:
        data = read(file)
    except OSError as error:
        raise click.UsageError(f"{file}: {error.strerror}") from error
    text = decode_text(data, file, fault="is neither YAML nor JSON")
    content = _parse_json_or_flow_yaml(text, file) if text.lstrip().startswith("{") else _parse_yaml(text, file)
    if not isinstance(content, dict):
        raise click.UsageError(f"{file}: expected a mapping, the body of the request")
    return content


def coerce_quoted_scalars(body: dict[str, Any], kind: type) -> dict[str, Any]:
    """Convert quoted values such as ``"2"`` to numbers or booleans where the Struct `kind` accepts no string.

    Templates quote every value, and Docker Compose accepts that. Strings that cannot be converted are left alone, so
    that the API's error names their field.
    """

    def unquote(value: Any, wanted: inspect.Type) -> Any:
        wanted = wanted.type if isinstance(wanted, inspect.Metadata) else wanted
        choices = wanted.types if isinstance(wanted, inspect.UnionType) else (wanted,)
        choices = tuple(each.type if isinstance(each, inspect.Metadata) else each for each in choices)
        if isinstance(value, str) and any(isinstance(each, inspect.StrType | inspect.LiteralType) for each in choices):
            return value
        for choice in choices:
            match value, choice:
                case dict(), inspect.StructType():
                    types = {field.encode_name: field.type for field in choice.fields}
                    return {name: unquote(item, types[name]) if name in types else item for name, item in value.items()}
                case list(), inspect.ListType() | inspect.VarTupleType():
                    return [unquote(item, choice.item_type) for item in value]
                case str(), inspect.IntType() | inspect.FloatType() if _NUMBER.fullmatch(value):
                    return json.loads(value)
                case "true" | "false", inspect.BoolType():
                    return value == "true"
        return value

    return dict(unquote(body, inspect.type_info(kind)))


def decode_text(data: bytes, file: Path, *, fault: str) -> str:
    """Decode a file's bytes, dropping any byte-order mark.

    Raises click.UsageError if that fails. Its message is the file name followed by `fault`, such as "is not a
    template".
    """
    try:
        return text_files.decode_file(data)
    except ValueError as error:
        raise click.UsageError(f"{file} {fault}: {error}") from None


def _parse_json_or_flow_yaml(text: str, file: Path) -> Any:
    """Parse JSON, falling back to YAML that starts with ``{``.

    JSON is tried first, because the YAML parser rejects tabs and surrogate pairs that are valid JSON.
    """
    try:
        return _normalize_json_scalars(
            json.loads(text, object_pairs_hook=_make_dict_without_duplicates, parse_float=Decimal), as_text=False
        )
    except RecursionError:
        raise click.UsageError(f"{file}: nested too deeply") from None
    except json.JSONDecodeError as error:
        try:
            return _parse_yaml(text, file)
        except click.UsageError:
            raise click.UsageError(f"{file} is neither YAML nor JSON: {error}") from error


def _normalize_json_scalars(value: Any, *, as_text: bool) -> Any:
    """Recursively convert the Decimals in parsed JSON to floats.

    Inside `_TEXT_FIELDS`, all scalars become strings instead, and numbers keep their original spelling.
    """
    match value:
        case dict():
            return {
                name: _normalize_json_scalars(item, as_text=as_text or name in _TEXT_FIELDS)
                for name, item in value.items()
            }
        case list():
            return [_normalize_json_scalars(item, as_text=as_text and not isinstance(item, dict)) for item in value]
        case bool() | None if as_text:
            return "" if value is None else json.dumps(value)
        case int() | Decimal() if as_text:
            return str(value)
        case Decimal():
            return float(value)
    return value


def _make_dict_without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    mapping = dict(pairs)
    if len(mapping) < len(pairs):
        names = [name for name, _ in pairs]
        raise click.UsageError(f"duplicate key {next(name for name in mapping if names.count(name) > 1)!r}")
    return mapping


def _parse_yaml(text: str, file: Path) -> Any:
    try:
        bounded_yaml.refuse_no_break_spaces(text)
        with bounded_yaml.open_loader(text, yaml.SafeLoader) as loader:
            document = loader.get_single_node()
            if document is None:
                return None
            return loader.construct_document(_normalize_yaml_node(document, file, as_text=False, seen=set()))
    except (TooLarge, bounded_yaml.MisleadingSpace) as error:
        raise click.UsageError(f"{file}: {error}") from None
    except yaml.YAMLError as error:
        raise click.UsageError(f"{file} is neither YAML nor JSON: {error}") from error


def _normalize_yaml_node(node: yaml.Node, file: Path, *, as_text: bool, seen: set[tuple[int, bool]]) -> yaml.Node:
    """Retag a YAML tree so that timestamps, and the scalars in `_TEXT_FIELDS`, load as strings.

    Raises click.UsageError for duplicate keys.
    """
    if isinstance(node, yaml.ScalarNode):
        if not as_text and node.tag != "tag:yaml.org,2002:timestamp":
            return node
        # `null` and a missing value become "". The node is replaced, because an alias may use it as a number elsewhere.
        text = "" if node.tag == "tag:yaml.org,2002:null" else node.value
        return yaml.ScalarNode("tag:yaml.org,2002:str", text, node.start_mark, node.end_mark)
    if (id(node), as_text) in seen:
        return node
    seen.add((id(node), as_text))
    if isinstance(node, yaml.SequenceNode):
        # Items of `ports` may be mappings, whose numbers stay numbers.
        node.value = [
            _normalize_yaml_node(item, file, as_text=as_text and isinstance(item, yaml.ScalarNode), seen=seen)
            for item in node.value
        ]
    elif isinstance(node, yaml.MappingNode):
        names: set[str] = set()
        for number, (key, value) in enumerate(node.value):
            name = str(key.value)
            if name in names and name != "<<":
                raise click.UsageError(f"{file}, line {key.start_mark.line + 1}: duplicate key {name!r}")
            names.add(name)
            if key.tag != "tag:yaml.org,2002:merge":
                key.tag = "tag:yaml.org,2002:str"  # `on` would be a boolean.
            is_text = name in _TEXT_FIELDS or (name in _FIELDS_ACCEPTING_OFF and value.value in ("off", "no"))
            node.value[number] = key, _normalize_yaml_node(value, file, as_text=as_text or is_text, seen=seen)
    return node
