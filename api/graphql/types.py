"""Generates GraphQL types from the Structs of the REST API, with the same field names."""

import enum
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
from graphql import (
    GraphQLBoolean,
    GraphQLField,
    GraphQLFloat,
    GraphQLList,
    GraphQLNonNull,
    GraphQLObjectType,
    GraphQLOutputType,
    GraphQLScalarType,
    GraphQLString,
)
from msgspec import Struct

from consensus.model.container_resources import Resources
from consensus.model.health_check import HealthCheck

Long = GraphQLScalarType("Long", description="An integer of up to 64 bits: sizes in bytes do not fit into Int.")
Json = GraphQLScalarType(
    "JSON", serialize=msgspec.to_builtins, description="Any JSON value, such as a mapping with any keys."
)
_SCALARS: Mapping[Any, GraphQLScalarType] = {
    str: GraphQLString,
    int: Long,
    float: GraphQLFloat,
    bool: GraphQLBoolean,
}
_NAMES: Mapping[type[Struct], str] = {HealthCheck: "ContainerCheck", Resources: "ContainerResources"}
"""GraphQL names for the Structs whose own name would collide with a view's."""
Resolver = Callable[..., Any]


class TypeRegistry:
    """Creates and caches the GraphQL type of each Struct. The types of resources are created in schema.py."""

    def __init__(self) -> None:
        self._known: dict[type[Struct], GraphQLObjectType] = {}

    def get_output_type(self, annotation: Any) -> GraphQLOutputType:
        """Return the GraphQL type for `annotation`. It is nullable only if `annotation` allows None."""
        inner = [arg for arg in typing.get_args(annotation) if arg is not types.NoneType]
        if typing.get_origin(annotation) in (typing.Union, types.UnionType):
            plain = self._get_nullable_type(inner[0]) if len(inner) == 1 else Json
            return plain if len(inner) < len(typing.get_args(annotation)) else GraphQLNonNull(plain)
        return GraphQLNonNull(self._get_nullable_type(annotation))

    def _get_nullable_type(self, annotation: Any) -> GraphQLScalarType | GraphQLObjectType | GraphQLList[Any]:
        if annotation in _SCALARS:
            return _SCALARS[annotation]
        origin = typing.get_origin(annotation)
        if origin in (list, tuple):
            return GraphQLList(self.get_output_type(typing.get_args(annotation)[0]))
        if isinstance(annotation, type) and issubclass(annotation, Struct):
            return self.get_struct_type(annotation)
        if isinstance(annotation, type) and issubclass(annotation, enum.Enum):
            return GraphQLString
        return Json

    def get_struct_type(self, kind: type[Struct], name: str = "") -> GraphQLObjectType:
        if kind not in self._known:
            name = name or _NAMES.get(kind) or kind.__name__.removesuffix("View").removesuffix("Answer")
            self._known[kind] = GraphQLObjectType(name, lambda: self.fields(kind))
        return self._known[kind]

    def fields(
        self, kind: type[Struct], *, resolve: Callable[[str], Resolver] | None = None
    ) -> dict[str, GraphQLField]:
        return {
            info.encode_name: GraphQLField(
                self.get_output_type(info.type), resolve=(resolve or _make_attribute_resolver)(info.name)
            )
            for info in msgspec.structs.fields(kind)
        }


def _make_attribute_resolver(name: str) -> Resolver:
    return lambda source, info: getattr(source, name)
