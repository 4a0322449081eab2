"""JSON values that cover a type of the API: every field, every member of a union, and null where it is allowed."""

from typing import Any

from msgspec import inspect

from scripts.clients.structs import alternatives, is_nullable, is_time

TIME = "2025-06-15T15:06:40Z"
_SCALARS: dict[type[inspect.Type], Any] = {
    inspect.StrType: "text",
    inspect.IntType: 7,
    inspect.FloatType: 1.5,
    inspect.BoolType: True,
    inspect.BytesType: "dGV4dA==",
    inspect.AnyType: "text",
    inspect.RawType: "text",
}


def list_samples(annotation: Any) -> list[Any]:
    return _sample(inspect.type_info(annotation), "")


def _sample(kind: inspect.Type, name: str) -> list[Any]:
    match kind:
        case inspect.UnionType():
            values = [value for each in alternatives(kind) for value in _sample(each, name)]
            return [*values, None] if is_nullable(kind) else values
        case inspect.Metadata():
            return _sample(kind.type, name)
        case inspect.StructType():
            return _sample_struct(kind)
        case inspect.ListType() | inspect.VarTupleType():
            return [[value] for value in _sample(kind.item_type, "")]
        case inspect.DictType():
            return [{"key": value} for value in _sample(kind.value_type, "")]
        case inspect.EnumType():
            return [next(iter(kind.cls)).value]
        case inspect.LiteralType():
            return [kind.values[0]]
    return [TIME if is_time(name, kind) else _SCALARS[type(kind)]]


def _sample_struct(kind: inspect.StructType) -> list[Any]:
    tag = {} if kind.tag_field is None else {kind.tag_field: kind.tag}
    fields = {field.encode_name: _sample(field.type, field.encode_name) for field in kind.fields}
    count = max(map(len, fields.values()), default=1)
    samples = [tag | {name: values[n % len(values)] for name, values in fields.items()} for n in range(count)]
    if kind.cls.__struct_config__.omit_defaults:
        samples.append(tag | {each.encode_name: fields[each.encode_name][0] for each in kind.fields if each.required})
    return samples
