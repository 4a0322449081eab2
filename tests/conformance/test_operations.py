"""Every operation of the API reference on a live cluster: its example, its query parameters and its errors."""

import pytest

from tests.conformance import checks
from tests.conformance.cases import Operation, operations
from tests.conformance.missing import NAMES
from tests.conformance.world import World

IMPLEMENTED = [operation for operation in operations() if operation.name not in NAMES and not operation.live.stream]
NOT_IMPLEMENTED = [operation for operation in operations() if operation.name in NAMES]


def _each(cases: list[Operation]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("operation", cases, ids=[case.name for case in cases])


@_each([operation for operation in IMPLEMENTED if not operation.live.elsewhere])
def test_the_example_succeeds_with_every_field(world: World, operation: Operation, results: dict[str, str]) -> None:
    results[operation.name] = "wrong"
    problems = checks.success(world, operation)
    assert not problems, "\n".join(problems)
    results[operation.name] = "conforms"


@_each(IMPLEMENTED)
def test_documented_query_parameters_work(world: World, operation: Operation, results: dict[str, str]) -> None:
    _assert_none(checks.parameters(world, operation), operation, results)


@_each(IMPLEMENTED)
def test_invalid_requests_are_refused_as_documented(
    world: World, operation: Operation, results: dict[str, str]
) -> None:
    _assert_none(checks.refusals(world, operation), operation, results)


@_each(NOT_IMPLEMENTED)
def test_an_operation_listed_as_missing_is_absent_or_conforms(
    world: World, operation: Operation, results: dict[str, str]
) -> None:
    """An operation must not be implemented in part."""
    answer = world.ask(operation.method, world.path(operation), body=world.body(operation))
    if world.is_absent(operation, answer):
        results[operation.name] = "missing"
        return
    results[operation.name] = "wrong"
    problems = checks.everything(world, operation)
    assert not problems, "\n".join(problems)
    results[operation.name] = "conforms"


def _assert_none(problems: list[str], operation: Operation, results: dict[str, str]) -> None:
    if problems:
        results[operation.name] = "wrong"
    assert not problems, "\n".join(problems)
