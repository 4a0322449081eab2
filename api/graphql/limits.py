"""Limits on the depth and cost of a GraphQL query, computed from its text before it runs.

A field costs 1. A list costs 1 plus the cost of its fields times its `limit`, which defaults to `DEFAULT_LIMIT`. The
text does not reveal the size of other lists or of values, so `ResponseSizeLimiter` also measures the response while it
is built.
"""

from collections.abc import Callable, Mapping
from typing import Any

from graphql import (
    DocumentNode,
    FieldNode,
    FragmentDefinitionNode,
    FragmentSpreadNode,
    GraphQLError,
    GraphQLResolveInfo,
    InlineFragmentNode,
    IntValueNode,
    OperationDefinitionNode,
    SelectionSetNode,
    VariableNode,
    get_named_type,
    is_leaf_type,
)

from api.resources.listing import DEFAULT_LIMIT, MAX_LIMIT
from api.routes.resource_types import RESOURCE_TYPES
from consensus.encoding.expansion_limits import MAX_RESPONSE_BYTES, MAX_VALUES, ExpansionBudget, TooLarge

MAX_DEPTH = 10
MAX_COST = 50_000
MAX_TOKENS = 2000
_VALUES_PER_FIELD = 4
_LISTS = frozenset((*(noun.plural for noun in RESOURCE_TYPES), "events", "snapshots"))


class Stopped(BaseException):
    """Aborts a query whose response exceeds a limit.

    This is a BaseException because the executor would treat an Exception as a single field's error, and continue.
    """


class ResponseSizeLimiter:
    """Middleware that counts resolved fields and their values, and raises Stopped at the limit."""

    def __init__(self, *, max_bytes: int = MAX_RESPONSE_BYTES, max_values: int = MAX_VALUES) -> None:
        self._allowance = ExpansionBudget("aliases and fragments", max_bytes=max_bytes, max_values=max_values)

    def resolve(
        self, resolver: Callable[..., Any], source: Any, info: GraphQLResolveInfo[Any], /, **arguments: Any
    ) -> Any:
        try:
            self._allowance.spend(size=len(str(info.path.key)), values=_VALUES_PER_FIELD)
            value = resolver(source, info, **arguments)
            if is_leaf_type(get_named_type(info.return_type)):
                self._allowance.spend_tree(value)
        except TooLarge as error:
            raise Stopped(f"the response has {error}") from None
        return value


class _CostEstimator:
    def __init__(self, document: DocumentNode, variables: Mapping[str, Any]) -> None:
        self._fragments = {
            definition.name.value: definition
            for definition in document.definitions
            if isinstance(definition, FragmentDefinitionNode)
        }
        self._variables = variables
        self._weighed: dict[str, tuple[int, int]] = {}

    def measure_selection(self, selection: SelectionSetNode | None) -> tuple[int, int]:
        """Return the depth and cost of a selection. Validation has already rejected fragment cycles."""
        depth = cost = 0
        for node in () if selection is None else selection.selections:
            if isinstance(node, FieldNode):
                its_depth, its_cost = self._measure_field(node)
            elif isinstance(node, InlineFragmentNode):
                its_depth, its_cost = self.measure_selection(node.selection_set)
            elif isinstance(node, FragmentSpreadNode):
                its_depth, its_cost = self._measure_fragment(node.name.value)
            else:
                continue
            depth, cost = max(depth, its_depth), cost + its_cost
        return depth, cost

    def _measure_fragment(self, name: str) -> tuple[int, int]:
        if name not in self._weighed:
            self._weighed[name] = self.measure_selection(self._fragments[name].selection_set)
        return self._weighed[name]

    def _measure_field(self, node: FieldNode) -> tuple[int, int]:
        name = node.name.value
        if name.startswith("__"):
            # Introspection queries are deep, but the schema that they read is small and fixed.
            return 1, 1
        depth, cost = self.measure_selection(node.selection_set)
        return depth + 1, 1 + cost * (self._read_limit_argument(node) if name in _LISTS else 1)

    def _read_limit_argument(self, node: FieldNode) -> int:
        for argument in node.arguments or ():
            if argument.name.value == "limit":
                value: Any = None
                if isinstance(argument.value, IntValueNode):
                    value = int(argument.value.value)
                elif isinstance(argument.value, VariableNode):
                    value = self._variables.get(argument.value.name.value)
                if isinstance(value, int):
                    return max(1, min(value, MAX_LIMIT))
        return DEFAULT_LIMIT


def check_depth_and_cost(
    document: DocumentNode, operation: OperationDefinitionNode, variables: Mapping[str, Any]
) -> int:
    """Check an operation against the limits, and return its cost. `document` must already be validated.

    Raises:
        GraphQLError: the operation is too deep or too expensive.
    """
    depth, cost = _CostEstimator(document, variables).measure_selection(operation.selection_set)
    if depth > MAX_DEPTH:
        raise GraphQLError(f"the query is {depth} levels deep; at most {MAX_DEPTH} are allowed")
    if cost > MAX_COST:
        raise GraphQLError(f"the query costs {cost} (fields times limits); at most {MAX_COST} are allowed")
    return cost
