"""Tests large port ranges on the process engine, where the daemons forward every port themselves."""

import resource

import pytest

from tests.support.port_ranges import RangeStack
from tests.support.waiting import wait_until

FIRST = 12_000
"""Below the ephemeral ports, which the other programs of this machine take."""
FILES_FOR_THE_RANGE = 17_000


@pytest.mark.soak
@pytest.mark.skipif(resource.getrlimit(resource.RLIMIT_NOFILE)[1] < FILES_FOR_THE_RANGE, reason="needs more open files")
@pytest.mark.parametrize("protocol", ["udp", "tcp"])
def test_a_range_of_ten_thousand_ports_works(cluster, tmp_path, figure, protocol: str) -> None:
    RangeStack(cluster(nodes=2), tmp_path, protocol, FIRST, 10_001, "perl").live(figure)


def test_a_range_beyond_the_limit_on_open_files_is_reported_and_stops_nothing_else(cluster, tmp_path) -> None:
    two = cluster(nodes=2)
    resource.prlimit(two.node(2).pid, resource.RLIMIT_NOFILE, (1024, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    stack = RangeStack(two, tmp_path, "udp", FIRST, 1200, "perl")
    stack.deploy("one")
    stack.wait_responding(2, [FIRST])

    def conditions() -> str:
        with two.client(2) as client:
            return str(client.get(f"/api/nodes/{two.node(2).name}").raise_for_status().json()["data"]["conditions"])

    wait_until(lambda: "more cannot be opened: too many open files (raise" in conditions(), 60, "the condition")
    resource.prlimit(two.node(2).pid, resource.RLIMIT_NOFILE, resource.prlimit(two.node(1).pid, resource.RLIMIT_NOFILE))
    stack.wait_responding(2)
    wait_until(lambda: "cannot be opened" not in conditions(), 60, "the end of the condition")
