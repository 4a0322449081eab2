"""JSON schemas of the API's types, under stable names.

Client generators name their classes after a schema's key or title, so both are public. A schema has the name of its
class, unless the class sets `__schema_name__`. msgspec would rename two classes of the same name after their modules,
so a new class could rename a released schema. Here, such a collision is an error.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec import inspect

_PREFIX = "#/components/schemas/"
_ALIASES = {"consensus.model.service.ServiceChange": "ServiceChange"}
"""Maps released schema names to the schemas that replaced them.

An alias is a full copy, because generators create no class for a mere reference.
"""


def build_schemas(types: Sequence[Any]) -> tuple[dict[Any, Any], dict[str, Any]]:
    """Return the schema of each type, and the named schemas that they refer to. Raises ValueError for a collision."""
    classes = _map_classes_by_schema_name(types)
    kinds = list(dict.fromkeys((*types, *classes.values())))
    schemas, generated = msgspec.json.schema_components(kinds, ref_template=_PREFIX + "{name}")
    schema_of = dict(zip(kinds, schemas, strict=True))
    names = {schema_of[kind]["$ref"]: name for name, kind in classes.items()}
    components = {names[_PREFIX + key]: _rename_references(schema, names) for key, schema in generated.items()}
    components |= {alias: components[name] for alias, name in _ALIASES.items() if name in components}
    titled = {name: schema | {"title": _make_schema_title(name)} for name, schema in components.items()}
    return _rename_references(schema_of, names), titled


def _map_classes_by_schema_name(types: Sequence[Any]) -> dict[str, type]:
    """Return the structs and enums within `types`, by schema name."""
    classes: dict[str, type] = {}
    pending: list[Any] = [inspect.multi_type_info(types)]
    while pending:
        node = pending.pop()
        if isinstance(node, inspect.Type) and hasattr(node, "cls") and not isinstance(node, inspect.CustomType):
            # A subclass does not inherit the name.
            name = vars(node.cls).get("__schema_name__", node.cls.__name__)
            if classes.get(name) is node.cls:
                continue
            if name in classes:
                raise ValueError(
                    f"{classes[name]} and {node.cls} both have the schema name {name}; rename the newer class"
                )
            classes[name] = node.cls
        if isinstance(node, tuple):
            pending += node
        elif isinstance(node, inspect.Type | inspect.Field):
            pending += msgspec.structs.astuple(node)
    return classes


def _rename_references(value: Any, names: Mapping[str, str]) -> Any:
    if isinstance(value, dict):
        return {key: _rename_references(item, names) for key, item in value.items()}
    if isinstance(value, list):
        return [_rename_references(item, names) for item in value]
    return _PREFIX + names[value] if isinstance(value, str) and value in names else value


def _make_schema_title(name: str) -> str:
    """Return a schema's title. Some released names have dots: ``api.routes.auth.KeyItem`` is ``AuthKeyItem``."""
    prefix, _, last = name.rpartition(".")
    return prefix.rpartition(".")[2].title().replace("_", "") + last


def make_partial_schema(schema: Mapping[str, Any], components: dict[str, Any]) -> dict[str, Any]:
    """Return a schema for what the `fields` parameter leaves of `schema`, which is any subset of its fields.

    The partial schemas of structs, such as ``PartialContainerItem``, are added to `components`. Like the parameter,
    this descends into structs, lists and optional values, but not into maps or unions.
    """
    partial = {key: value for key, value in schema.items() if key not in ("description", "default", "required")}
    if "$ref" in schema and "properties" in components[name := schema["$ref"].removeprefix(_PREFIX)]:
        title = f"Partial{components[name]['title']}"
        if title not in components:
            components[title] = {}  # Ends the recursion of a struct that contains itself.
            components[title] = make_partial_schema(components[name], components) | {"title": title}
        partial["$ref"] = _PREFIX + title
    if "properties" in schema:
        partial["properties"] = {
            key: make_partial_schema(each, components) for key, each in schema["properties"].items()
        }
    if isinstance(schema.get("items"), dict):
        partial["items"] = make_partial_schema(schema["items"], components)
    if len(options := schema.get("anyOf", ())) == 2 and {"type": "null"} in options:
        partial["anyOf"] = [make_partial_schema(each, components) for each in options]
    return partial
