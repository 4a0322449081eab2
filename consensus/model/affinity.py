"""Parses and evaluates node affinity expressions.

An example is ``role=frontend, node.arch != arm64, zone in (a, b), disk notin (hdd)``. All terms must match.

Keys are labels of the node, or the built-in `node.id` and `node.arch`. A missing label differs from every value.
"""

import re
from collections.abc import Callable, Mapping

from msgspec import Struct

from consensus.model.node import Node

_KEY = r"([A-Za-z0-9][A-Za-z0-9._/-]*)"
_VALUE = r"([^\s,()=!]+)"
_COMPARISON = re.compile(rf"\s*{_KEY}\s*(==|=|!=)\s*{_VALUE}\s*")
_CHOICE = re.compile(rf"\s*{_KEY}\s+(in|notin)\s*\(([^()]*)\)\s*")
_TERMS = re.compile(r",(?![^(]*\))")
_WORD = re.compile(r"[^\s,]+")


class AffinityTerm(Struct, frozen=True):
    """One term of an affinity. It matches if the label `key` has one of `values` or, if `negated`, none of them."""

    key: str
    values: frozenset[str]
    negated: bool = False

    def holds(self, labels: Mapping[str, str]) -> bool:
        return (labels.get(self.key) in self.values) is not self.negated


def parse_affinity(text: str) -> tuple[AffinityTerm, ...]:
    """Parse an affinity expression into its terms.

    Raises:
        ValueError: `text` is not a valid affinity. The message is written for the user.
    """
    return tuple(_parse_term(part) for part in _TERMS.split(text) if part.strip())


def _parse_term(text: str) -> AffinityTerm:
    match = _COMPARISON.fullmatch(text)
    if match is not None:
        return AffinityTerm(match[1], frozenset((match[3],)), match[2] == "!=")
    match = _CHOICE.fullmatch(text)
    values = frozenset() if match is None else frozenset(v.strip() for v in match[3].split(",") if v.strip())
    if match is None or not values:
        raise ValueError(f"expected key=value, key!=value, key in (a,b) or key notin (a,b), got {text.strip()!r}")
    return AffinityTerm(match[1], values, match[2] == "notin")


def make_affinity_labels(node: Node) -> dict[str, str]:
    """Return the node's labels that terms are matched against, including the built-in ones."""
    return {**node.all_labels, "node.id": node.id, "node.arch": node.facts.architecture}


def map_affinity_values(text: str, change: Mapping[str, Callable[[str], str]]) -> str:
    """Return `text` with each function in `change` applied to the values of its key. All other text is preserved."""

    def changed(part: str) -> str:
        match = _COMPARISON.fullmatch(part)
        if match is not None and match[1] in change:
            return part[: match.start(3)] + change[match[1]](match[3]) + part[match.end(3) :]
        match = _CHOICE.fullmatch(part)
        if match is not None and match[1] in change:
            values = _WORD.sub(lambda word: change[match[1]](word[0]), match[3])
            return part[: match.start(3)] + values + part[match.end(3) :]
        return part

    return ",".join(changed(part) for part in _TERMS.split(text))
