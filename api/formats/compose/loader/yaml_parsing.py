"""Parses the YAML of compose files.

Scalars are kept as strings, exactly as written, so that a variable may be ``0755`` or ``1.10``. normalisation.py later
converts them according to their fields. The tags ``!reset`` and ``!override`` become marker values that merging.py
applies.
"""

from collections.abc import Iterator
from typing import Any

import yaml

from api.compose_syntax.errors import ComposeError
from api.formats.text_files import decode_file
from consensus.encoding import bounded_yaml
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge, get_expansion_budget

_NULL = "tag:yaml.org,2002:null"
_MERGE = "tag:yaml.org,2002:merge"


class ResetTag:
    """Marker for the `!reset` tag, which removes the value that an earlier file set."""


class OverrideTag:
    """Marker for the `!override` tag, which replaces an earlier file's value instead of merging with it."""

    def __init__(self, value: Any) -> None:
        self.value = value


def parse_documents(
    data: bytes, allowance: ExpansionBudget | None = None, *, merges_lists: bool = False
) -> list[dict[str, Any]]:
    """Parse the YAML documents in `data` into nested mappings, lists, strings and None. Raises ComposeError.

    `merges_lists` allows `<<` to merge a list of strings. Coolify's parser accepts that; docker compose does not.
    """
    try:
        nodes = list(bounded_yaml.compose_all(decode_file(data), allowance or get_expansion_budget()))
    except (TooLarge, bounded_yaml.MisleadingSpace) as error:
        raise ComposeError(str(error)) from None
    except yaml.MarkedYAMLError as error:
        raise ComposeError(_describe_syntax_error(error)) from None
    except (yaml.YAMLError, ValueError) as error:
        raise ComposeError(f"neither YAML nor JSON: {error}") from None
    builder = _ListMergingBuilder() if merges_lists else _YamlValueBuilder()
    documents = [builder.value(node) for node in nodes]
    for document in documents:
        if not isinstance(document, dict):
            raise ComposeError("expected a mapping with `services`")
    return documents


def _describe_syntax_error(error: yaml.MarkedYAMLError) -> str:
    """Format a YAML syntax error, with its line number if known."""
    mark = error.problem_mark or error.context_mark
    if mark is None:
        return f"neither YAML nor JSON: {error}"
    return f"line {mark.line + 1}: neither YAML nor JSON: {error.problem or error.context}"


class _YamlValueBuilder:
    def value(self, node: yaml.Node) -> Any:
        if node.tag == "!reset":
            return ResetTag()
        if node.tag == "!override":
            return OverrideTag(self._build_untagged(node))
        return self._build_untagged(node)

    def _build_untagged(self, node: yaml.Node) -> Any:
        if isinstance(node, yaml.MappingNode):
            return self._build_mapping(node)
        if isinstance(node, yaml.SequenceNode):
            return [self.value(item) for item in node.value]
        return None if node.tag == _NULL else node.value

    def _build_mapping(self, node: yaml.MappingNode) -> dict[str, Any]:
        own: dict[str, Any] = {}
        others: list[dict[str, Any]] = []
        for key, value in node.value:
            name = str(key.value)
            if key.tag == _MERGE:
                others += self._list_merge_key_mappings(value)
            elif name in own:
                raise ComposeError(f"line {key.start_mark.line + 1}: duplicate key {name!r}")
            else:
                own[name] = self.value(value)
        return {name: value for mapping in (*reversed(others), own) for name, value in mapping.items()}

    def _list_merge_key_mappings(self, node: yaml.Node) -> Iterator[dict[str, Any]]:
        """Yield the mappings that the merge key `<<` adds. Earlier mappings take precedence."""
        for item in node.value if isinstance(node, yaml.SequenceNode) else [node]:
            value = self.value(item)
            if not isinstance(value, dict):
                raise ComposeError(f"line {item.start_mark.line + 1}: expected a mapping after `<<`")
            yield value


class _ListMergingBuilder(_YamlValueBuilder):
    """Builder that allows `<<` to merge a list of strings into a mapping.

    The result is that list, followed by the mapping's own keys as ``NAME=value``.
    """

    def _build_untagged(self, node: yaml.Node) -> Any:
        pairs = node.value if isinstance(node, yaml.MappingNode) else []
        merged = [item for key, value in pairs if _is_list_merge(key, value) for item in self.value(value)]
        if not merged:
            return super()._build_untagged(node)
        own = self._build_mapping(yaml.MappingNode(node.tag, [each for each in pairs if not _is_list_merge(*each)]))
        if not all(isinstance(value, str | None) for value in own.values()):
            raise ComposeError(f"line {node.start_mark.line + 1}: expected only texts beside a list after `<<`")
        return [*merged, *(name if value is None else f"{name}={value}" for name, value in own.items())]


def _is_list_merge(key: yaml.Node, value: yaml.Node) -> bool:
    is_list = isinstance(value, yaml.SequenceNode) and value.tag == "tag:yaml.org,2002:seq"
    return key.tag == _MERGE and is_list and all(isinstance(item, yaml.ScalarNode) for item in value.value)
