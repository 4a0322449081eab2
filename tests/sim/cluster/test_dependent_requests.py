"""Tests read-your-writes consistency across nodes whose replicas lag."""

from contextlib import ExitStack

import pytest

from tests.support.pairs import send_pairs


@pytest.mark.slow
def test_a_request_sees_the_previous_write_made_at_another_node(simulate):
    cluster = simulate()
    cluster.node(3).lag_s = 0.05
    with ExitStack() as stack:
        _, wrong = send_pairs([stack.enter_context(cluster.client(number)) for number in (1, 2, 3)], 50)
    assert not wrong, "\n".join(wrong)
