"""Tests that the state check trusts the majority of voters, and the leader in a tie."""

import pytest

from hivemind.cluster.state_check import find_diverged_nodes

A, B, C = b"a", b"b", b"c"


@pytest.mark.parametrize(
    ("chains", "expected"),
    [
        ({"l": A, "v": A, "w": A, "learner": A}, {}),
        ({"l": A}, {}),
        ({"l": A, "v": A, "w": B}, {"w": "l"}),
        ({"l": A, "v": A, "w": A, "learner": B}, {"learner": "l"}),
        ({"l": A, "v": B, "w": B}, {"l": "v"}),
        ({"l": A, "v": B}, {"v": "l"}),
        ({"l": A, "v": B, "w": C}, {"v": "l", "w": "l"}),
        ({"l": A, "learner": B, "other": B}, {"learner": "l", "other": "l"}),
        ({"l": A, "v": B, "w": B, "learner": A}, {"l": "v", "learner": "v"}),
    ],
)
def test_the_check_names_the_diverging_nodes_and_a_source_of_correct_state(
    chains: dict[str, bytes], expected: dict[str, str]
) -> None:
    assert find_diverged_nodes(chains, ["l", "v", "w"], "l") == expected
