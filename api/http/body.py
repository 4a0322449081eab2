"""Decodes JSON request bodies into Structs, with errors that name the invalid field."""

import re
from functools import cache
from typing import Any, cast

import msgspec
from msgspec import Struct, inspect, structs

from api.http.body_values import Problems, find_nonstandard_json_values, find_unusable_values
from api.http.errors import InvalidRequest
from consensus.encoding.expansion_limits import MAX_DEPTH, TooLarge, check_json_nesting_depth
from consensus.model.regex_error_messages import reword_regex_error

_STEP = re.compile(r"[^.\[\]]+")
_AT_PATH = re.compile(r"(?P<what>.*) - at `(?P<path>[^`]*)`", re.DOTALL)
_VALUE = re.compile(r"Invalid (enum )?value (?P<given>.*)", re.DOTALL)
_FIELD = re.compile(r"Object (missing required|contains unknown) field `(?P<field>[^`]*)`")


def decode[T](data: bytes, kind: type[T], *, answer: type[Struct] | None = None) -> T:
    """Decode the JSON `data` into the type `kind`.

    `answer` is the type that the API returns for the same resource. Fields that exist only in `answer` are ignored, so
    that a client can fetch a resource, change it and send it back.

    Raises:
        InvalidRequest: the body is not JSON, does not match `kind`, or contains an unusable value. The message names
            the position or the field.
    """
    if not data.strip():
        raise InvalidRequest("expected a JSON body, got none")
    try:
        value = msgspec.json.decode(data, type=kind)
    except msgspec.ValidationError as error:
        if answer is not None and (body := _drop_response_only_fields(data, kind, answer)) is not None:
            return decode(body, kind)
        raise InvalidRequest(reword_validation_error(str(error), kind)) from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidRequest(
            _describe_first_problem(find_nonstandard_json_values(data)) or _describe_bad_json(data, error)
        ) from None
    except RecursionError:
        raise InvalidRequest("the body is nested too deeply") from None
    if data.count(b"[") + data.count(b"{") > MAX_DEPTH and _has_untyped_field(cast("Any", kind)):
        try:
            check_json_nesting_depth(value)
        except TooLarge as error:
            raise InvalidRequest(f"the body is {error}") from None
    if problem := _describe_first_problem(find_unusable_values(data, value, kind)):
        raise InvalidRequest(problem)
    return value


@cache
def _has_untyped_field(kind: Any) -> bool:
    """Return whether the type `kind` has a field that accepts arbitrary JSON, and hence arbitrary nesting."""
    seen: set[int] = set()
    todo = [inspect.type_info(kind)]
    while todo:
        each = todo.pop()
        if isinstance(each, inspect.AnyType):
            return True
        if id(each) not in seen:
            seen.add(id(each))
            todo += [field.type for field in getattr(each, "fields", ())]
            todo += getattr(each, "types", ())
            todo += [getattr(each, name) for name in ("type", "item_type", "value_type") if hasattr(each, name)]
    return False


def _describe_first_problem(problems: Problems) -> str:
    return next((f"{path}: {message}" if path else message for path, message in problems), "")


def _drop_response_only_fields(data: bytes, kind: Any, answer: type[Struct]) -> bytes | None:
    """Remove from `data` the fields that only the response type `answer` has, or return None if there are none."""
    try:
        fields = msgspec.json.decode(data)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None  # The caller reports the original error.
    only_answered = {field.encode_name for field in structs.fields(answer)} - set(list_field_names_at_path(kind, ""))
    if not isinstance(fields, dict) or only_answered.isdisjoint(fields):
        return None
    return msgspec.json.encode({name: value for name, value in fields.items() if name not in only_answered})


def _describe_bad_json(data: bytes, error: Exception) -> str:
    try:
        data.decode()
    except UnicodeDecodeError as bad_text:
        return f"the body is not UTF-8 (byte {bad_text.start})"
    return f"the body is not JSON: {error}"


def reword_validation_error(complaint: str, kind: Any) -> str:
    """Rewrite msgspec's error message about a `kind` so that it begins with the path of the field.

    For example: ``ports[0].container_port: expected `int`, got `str```.
    """
    match = _AT_PATH.fullmatch(complaint)
    what, path = (match["what"], match["path"]) if match else (complaint, "$")
    path = path.removeprefix("key in ").removeprefix("$").removeprefix(".")
    about_field = _FIELD.fullmatch(what)
    if about_field:
        known = list_field_names_at_path(kind, path)
        path = f"{path}.{about_field['field']}" if path else about_field["field"]
        unknown = f"unknown field; there are: {', '.join(known)}" if known else "unknown field"
        what = "required, but missing" if "missing" in what else unknown
    elif (about_value := _VALUE.fullmatch(what)) and (possible := list_allowed_values_at(kind, path)):
        what = f"expected one of {', '.join(map(str, possible))}, got {about_value['given']}"
    else:
        what = reword_regex_error(what)
    what = what[:1].lower() + what[1:]
    return f"{path}: {what}" if path else what


def list_field_names_at_path(kind: Any, path: str) -> list[str]:
    """Return the field names of the Struct at a path such as ``ports[0]``, or [] if the Struct is ambiguous."""
    structs = [each for each in _find_types_at_path(kind, path) if isinstance(each, inspect.StructType)]
    return sorted(field.encode_name for field in structs[0].fields) if len(structs) == 1 else []


def list_allowed_values_at(kind: Any, path: str) -> list[Any]:
    """Return the allowed values of the enum, literal or tag at `path`, or [] if the types there disagree."""
    around, _, name = path.rpartition(".")
    tags = [
        each.tag
        for each in _find_types_at_path(kind, around)
        if isinstance(each, inspect.StructType) and each.tag_field == name and each.tag is not None
    ]
    if tags:
        return tags
    possible = [values for each in _find_types_at_path(kind, path) if (values := _list_enum_values(each))]
    return possible[0] if all(values == possible[0] for values in possible) and possible else []


def _find_types_at_path(kind: Any, path: str) -> list[inspect.Type]:
    types = _split_union(inspect.type_info(kind))
    for step in _STEP.findall(path):
        types = [inner for each in types for inner in _list_child_types(each, step)]
    return types


def _list_enum_values(kind: inspect.Type) -> list[Any]:
    if isinstance(kind, inspect.LiteralType):
        return list(kind.values)
    return [member.value for member in kind.cls] if isinstance(kind, inspect.EnumType) else []


def _list_child_types(kind: inspect.Type, step: str) -> list[inspect.Type]:
    if isinstance(kind, inspect.StructType):
        return [inner for field in kind.fields if field.encode_name == step for inner in _split_union(field.type)]
    if isinstance(kind, inspect.ListType | inspect.VarTupleType):
        return _split_union(kind.item_type)
    return _split_union(kind.value_type) if isinstance(kind, inspect.DictType) else []


def _split_union(kind: inspect.Type) -> list[inspect.Type]:
    return list(kind.types) if isinstance(kind, inspect.UnionType) else [kind]
