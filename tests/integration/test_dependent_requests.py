"""What is written through one node is found at once at the others."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from tests.support.cluster import Cluster
from tests.support.pairs import send_pairs


@pytest.mark.parametrize(
    ("nodes", "count", "burners"),
    [(3, 50, 0), pytest.param(3, 1000, 2, marks=pytest.mark.soak), pytest.param(7, 1000, 2, marks=pytest.mark.soak)],
)
def test_a_request_finds_what_the_one_before_wrote_at_another_node(
    cluster: Callable[..., Cluster], figure: Callable[[str], None], nodes: int, count: int, burners: int
) -> None:
    """Of seven nodes, two have no vote, and get their entries only after the commit."""
    made = cluster(nodes=nodes)
    with ExitStack() as stack:
        for _ in range(burners):
            burner = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(burner.kill)
        clients = [stack.enter_context(made.client(number, timeout_s=60)) for number in (1, nodes - 1, nodes)]
        pairs, wrong = send_pairs(clients, count)
    figure(f"{pairs} dependent requests among {nodes} nodes beside {burners} busy processes: {len(wrong)} wrong")
    assert not wrong, "\n".join(wrong)
