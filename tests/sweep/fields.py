"""Enumerates the fields of a request's body from its JSON schema, each with a valid body that has this field."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from tests.sweep.odd_values import Schema, json_type
from tests.sweep.samples import Samples

Path = tuple[str | int, ...]
_MISSING: Any = sentinel("_MISSING")


@dataclass(frozen=True)
class Field:
    """
    Attributes:
        schema: one alternative of the field's type.
        put: returns the whole body with another value in this field.
        is_key: whether the field is the key of an entry of a map, and not its value.
    """

    path: Path
    schema: Schema
    valid: Any
    put: Callable[[Any], Any]
    is_key: bool = False

    def __str__(self) -> str:
        text = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in self.path).lstrip(".")
        return f"{text} (the key)" if self.is_key else text


class Fields:
    """
    Args:
        schemas: the named schemas that references lead to.
        inner: the schemas of parts of the body that the document leaves open, by path.
    """

    def __init__(self, schemas: Mapping[str, Schema], samples: Samples, inner: Mapping[Path, Schema]) -> None:
        self._schemas = schemas
        self._samples = samples
        self._inner = inner

    def of(self, schema: Schema, body: Any) -> list[Field]:
        """All fields that `schema` allows, and those that `body` has where the schema allows anything."""
        return [field for field in self._walk(schema, body, (), lambda whole: whole) if field.path]

    def _walk(self, schema: Schema, given: Any, path: Path, put: Callable[[Any], Any]) -> Iterator[Field]:
        for kind in self._alternatives(self._inner.get(path, schema)):
            fits = given is not _MISSING and self._fits(kind, given)
            valid = given if fits else self._valid(kind, path)
            yield Field(path, kind, valid, put)
            if "properties" in kind:
                yield from self._properties(kind, valid, path, put)
            elif isinstance(valid, dict):
                yield from self._entries(kind, valid or self._valid({**kind, "type": "object"}, path), path, put)
            elif isinstance(valid, list):
                yield from self._items(kind, valid or self._valid({**kind, "type": "array"}, path), path, put)

    def _properties(self, kind: Schema, valid: Any, path: Path, put: Callable[[Any], Any]) -> Iterator[Field]:
        for name in dict.fromkeys([*kind["properties"], *valid]):
            around = self._samples.around(kind.get("title", ""), name, valid)
            schema = kind["properties"].get(name, {})
            yield from self._walk(schema, around.get(name, _MISSING), (*path, name), _setter(put, around, name))

    def _entries(self, kind: Schema, valid: Any, path: Path, put: Callable[[Any], Any]) -> Iterator[Field]:
        for key, value in valid.items():
            yield Field((*path, key), {"type": "string"}, key, _renamer(put, valid, key), is_key=True)
            yield from self._walk(kind.get("additionalProperties") or {}, value, (*path, key), _setter(put, valid, key))

    def _items(self, kind: Schema, valid: Any, path: Path, put: Callable[[Any], Any]) -> Iterator[Field]:
        for i, item in enumerate(valid):
            # Items of one type are alike; those of open lists, such as manifests, are not.
            if i == 0 or (not kind.get("items", {}).keys() - {"type"} and isinstance(item, dict)):
                yield from self._walk(kind.get("items", {}), item, (*path, i), _setter(put, valid, i))

    def _alternatives(self, schema: Schema) -> list[Schema]:
        if "$ref" in schema:
            return [self._schemas[schema["$ref"].rpartition("/")[2]]]
        if "anyOf" in schema:
            return [kind for each in schema["anyOf"] for kind in self._alternatives(each) if kind.get("type") != "null"]
        return [schema]

    def _fits(self, kind: Schema, value: Any) -> bool:
        tag = kind.get("properties", {}).get("type", {}).get("enum", ())
        if len(tag) == 1 and isinstance(value, dict) and value.get("type") != tag[0]:
            return False
        return kind.get("type", json_type(value)) == json_type(value)

    def _valid(self, kind: Schema, path: Path) -> Any:
        """A value for a field that the valid body lacks."""
        name = next((step for step in reversed(path) if isinstance(step, str)), "")
        if "properties" in kind:
            required = {
                each: self._valid(self._alternatives(kind["properties"][each])[0], (*path, each))
                for each in kind.get("required", ())
            }
            return required | self._samples.of_type(kind.get("title", ""))
        if "enum" in kind:
            return kind["enum"][0]
        for sample in (self._samples.of_field(name), kind.get("default")):
            if sample not in (None, "", [], {}) and self._fits(kind, sample):
                return sample
        match kind.get("type"):
            case "array":
                return [self._valid(self._alternatives(kind.get("items", {}))[0], path)]
            case "object":
                return {"key": self._valid(self._alternatives(kind.get("additionalProperties") or {})[0], ())}
            case "integer" | "number":
                return max(1, kind.get("minimum", 1))
            case "boolean":
                return False
        return "x"


def _setter(put: Callable[[Any], Any], around: Any, step: str | int) -> Callable[[Any], Any]:
    def put_value(value: Any) -> Any:
        changed = around.copy()
        changed[step] = value
        return put(changed)

    return put_value


def _renamer(put: Callable[[Any], Any], around: Mapping[str, Any], key: str) -> Callable[[Any], Any]:
    return lambda new: put({new if name == key else name: value for name, value in around.items()})
