"""Reads and writes YAML in the same way as Helm and kubectl, which use https://pkg.go.dev/sigs.k8s.io/yaml.

In this dialect, ``22:22`` and dates are strings, ``y`` is true, ``0o17`` is 15, and all keys are strings.
"""

import re
from collections.abc import Iterator
from typing import Any, ClassVar

import yaml

from consensus.encoding import bounded_yaml
from consensus.encoding.expansion_limits import ExpansionBudget

_BaseDumper: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
_TAG = "tag:yaml.org,2002:"
_TRUE = ("y", "yes", "on", "true")
_FALSE = ("n", "no", "off", "false")
_RESOLVERS = (
    ("merge", "<<", "<"),
    ("null", r"~|null|Null|NULL|", ("~", "n", "N", "")),
    ("bool", "|".join(f"{word}|{word.title()}|{word.upper()}" for word in (*_TRUE, *_FALSE)), "yYnNtTfFoO"),
    ("int", r"[-+]?(?:0b[01_]+|0o?[0-7_]+|0x[0-9a-fA-F_]+|0|[1-9][0-9_]*)", "-+0123456789"),
    ("float", r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?", "-+.0123456789"),
    ("float", r"[-+]?\.(?:inf|Inf|INF)|\.(?:nan|NaN|NAN)", "-+."),
)
_DATE = r"[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}(?:[Tt ][0-9].*)?"
_BASE_60 = r"[-+]?[0-9][0-9_]*(?::[0-5]?[0-9])+(?:\.[0-9_]*)?"
_NOT_TEXT = re.compile("|".join((*(pattern for _, pattern, _ in _RESOLVERS), _DATE, _BASE_60)))
_NO_FOLDING = 1 << 30


class GoYamlLoader(bounded_yaml.FastLoader):  # type: ignore[misc]
    """A loader for `bounded_yaml` that resolves scalars as Go's YAML library does."""

    yaml_implicit_resolvers: ClassVar[dict[str, Any]] = {}

    def construct_mapping(self, node: Any, deep: bool = False) -> dict[str, Any]:
        if not isinstance(node, yaml.MappingNode):
            return dict(super().construct_mapping(node, deep=deep))
        self.flatten_mapping(node)
        return {
            _stringify_key(self.construct_object(key, deep=True)): self.construct_object(value, deep=deep)
            for key, value in node.value
        }

    def construct_bool(self, node: Any) -> bool:
        return self.construct_scalar(node).lower() in _TRUE

    def construct_number(self, node: Any) -> float:
        """Parse a float as Go would print it: ``1e3`` and ``1.0`` become integers."""
        number = float(self.construct_yaml_float(node))
        return int(number) if number.is_integer() else number


class _Dumper(_BaseDumper):  # type: ignore[misc]
    yaml_implicit_resolvers: ClassVar[dict[str, Any]] = {}

    def represent_string(self, text: str) -> Any:
        """Represent a string, double-quoting it if it could be parsed as another type."""
        style = "|" if "\n" in text else '"' if _NOT_TEXT.fullmatch(text) else None
        return self.represent_scalar(f"{_TAG}str", text, style=style)


for _name, _pattern, _starts in _RESOLVERS:
    _Dumper.add_implicit_resolver(f"{_TAG}{_name}", re.compile(rf"^(?:{_pattern})\Z"), list(_starts))
    GoYamlLoader.add_implicit_resolver(f"{_TAG}{_name}", re.compile(rf"^(?:{_pattern})\Z"), list(_starts))
GoYamlLoader.add_constructor(f"{_TAG}bool", GoYamlLoader.construct_bool)
GoYamlLoader.add_constructor(f"{_TAG}float", GoYamlLoader.construct_number)
_Dumper.add_representer(str, _Dumper.represent_string)


def load(text: str | bytes, allowance: ExpansionBudget | None = None) -> Any:
    """Return the only document in `text`. Raises yaml.YAMLError and TooLarge."""
    return bounded_yaml.load(text, GoYamlLoader, allowance)


def load_all(text: str | bytes) -> Iterator[Any]:
    """Iterate over the documents in `text`. Raises yaml.YAMLError or TooLarge during iteration."""
    return bounded_yaml.load_all(text, GoYamlLoader)


def dump(value: Any) -> str:
    """Return `value` as YAML, without a newline at the end."""
    text: str = yaml.dump(value, Dumper=_Dumper, allow_unicode=True, default_flow_style=False, width=_NO_FOLDING)
    return text.removesuffix("\n...\n").removesuffix("\n")


def _stringify_key(key: Any) -> str:
    return "null" if key is None else str(key).lower() if isinstance(key, bool) else str(key)
