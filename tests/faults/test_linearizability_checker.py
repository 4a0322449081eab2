"""The linearizability checker with versioned registers: known histories, and a comparison with an exhaustive search."""

import itertools
import math
import random
from collections import Counter

import pytest

from tests.support.linearizability.checker import find_violation
from tests.support.linearizability.registers import INITIAL, VALUES, Read, Write

UNKNOWN = math.inf
VIOLATIONS = {
    "stale read": [Write(0, 1, "b", 2), Read(2, 3, 1)],
    "lost write of the old value": [Write(0, 1, "b", 2), Write(2, 3, "a", 1)],
    "version of another write": [Write(0, 2, "b", 2), Write(1, 3, "a", 2)],
    "two winners of one condition": [Write(0, 2, "b", 2, if_version=1), Write(1, 3, "b", 2, if_version=1)],
    "unfounded 412": [Write(0, 1, "a", 1), Write(2, 3, "b", if_version=1)],
    "applied twice": [Write(0, UNKNOWN, "b"), Write(1, 2, "a", 3), Read(3, 4, 4)],
    "applied before it was sent": [Write(2, UNKNOWN, "b"), Read(0, 1, 2)],
}


@pytest.mark.parametrize("history", VIOLATIONS.values(), ids=list(VIOLATIONS))
def test_the_first_impossible_response_is_reported(history):
    assert find_violation(history[:-1], INITIAL) is None
    assert find_violation(history, INITIAL) is history[-1]


def draw_operation(rng):
    began_s, value, version = rng.randrange(6), rng.choice(VALUES), rng.randint(1, 3)
    ended_s, condition = began_s + rng.randrange(4), rng.choice((None, 1, 2))
    return rng.choice(
        [
            Read(began_s, ended_s, version),
            Write(began_s, ended_s, value, version, condition),
            Write(began_s, ended_s, value, if_version=version),
            Write(began_s, UNKNOWN, value, if_version=condition),
        ]
    )


def is_valid(order):
    """A write that never applies is equivalent to one that applies last, so all orders include every operation."""
    states = [INITIAL]
    for operation in order:
        states = [after for state in states for after in operation.apply(state)]
    return bool(states) and all(one.began_s <= later.ended_s for one, later in itertools.combinations(order, 2))


@pytest.mark.slow
def test_the_checker_agrees_with_an_exhaustive_search():
    rng, verdicts = random.Random(1), Counter()
    for _ in range(1000):
        history = [draw_operation(rng) for _ in range(rng.randint(2, 5))]
        verdicts[expected := any(map(is_valid, itertools.permutations(history)))] += 1
        assert (find_violation(history, INITIAL) is None) == expected, history
    assert min(verdicts[True], verdicts[False]) > 100
