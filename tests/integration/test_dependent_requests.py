"""Tests read-after-write consistency across nodes."""

import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack

import pytest

from tests.support.cluster import Cluster
from tests.support.pairs import send_pairs

BURNERS = 2


@pytest.mark.soak
@pytest.mark.parametrize("nodes", [3, 7])
def test_a_request_reads_the_previous_write_at_another_node(
    cluster: Callable[..., Cluster], figure: Callable[[str], None], nodes: int
) -> None:
    """Of seven nodes, two have no vote, and get their entries only after the commit."""
    made = cluster(nodes=nodes)
    with ExitStack() as stack:
        for _ in range(BURNERS):
            burner = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(burner.kill)
        clients = [stack.enter_context(made.client(number, timeout_s=60)) for number in (1, nodes - 1, nodes)]
        pairs, wrong = send_pairs(clients, 1000)
    figure(f"{pairs} dependent requests among {nodes} nodes beside {BURNERS} busy processes: {len(wrong)} wrong")
    assert not wrong, "\n".join(wrong)
