"""Tests that node metrics are encoded compactly and invalid ones are ignored."""

from pathlib import Path

import pytest
import trio
import trio.testing

from runtime.node.resource_sample import NodeResourceSample
from runtime.node.resource_sampler import MAX_PACKED_BYTES, SAMPLE_S, ResourceSampler, encode_sample, unpack


async def test_samples_are_published_and_kept(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    published: list[bytes] = []
    sampler = ResourceSampler(
        tmp_path, containers=lambda: 7, publish=published.append, count_nodes=lambda: 3, sample_s=5
    )
    with trio.move_on_after(16):
        await sampler.run()
    assert len(published) == len(sampler.history) == 4
    vitals = unpack(published[-1])
    assert vitals == sampler.newest
    assert vitals is not None
    assert vitals.container_count == 7
    assert 0 < vitals.memory_available_bytes < vitals.memory_total_bytes
    assert 0 < vitals.memory_percent < 100
    assert 0 <= vitals.disk_percent <= 100


def test_metrics_fit_in_a_packet() -> None:
    most = NodeResourceSample(
        timestamp_s=1e300,
        cpu_percent=1e300,
        load=1e300,
        cpu_count=2**63,
        memory_total_bytes=2**63,
        memory_available_bytes=2**63,
        disk_total_bytes=2**63,
        disk_available_bytes=2**63,
        container_count=2**63,
    )
    assert len(encode_sample(most)) <= MAX_PACKED_BYTES
    assert unpack(encode_sample(most)) == most


def test_invalid_metrics_are_ignored() -> None:
    for data in (b"", b"\xff", b"\x91\xa1x", b"\x90" * 1000):
        assert unpack(data) is None
    assert unpack(b"\x90") == NodeResourceSample()


@pytest.mark.parametrize(("nodes", "expected"), [(0, 10), (20, 10), (21, 5), (100, 2), (1000, 1)])
async def test_a_larger_cluster_publishes_fewer_samples(tmp_path, autojump_clock, nodes, expected):
    published = []
    sampler = ResourceSampler(tmp_path, containers=lambda: 0, publish=published.append, count_nodes=lambda: nodes)
    with trio.move_on_after(9.5 * SAMPLE_S):
        await sampler.run()
    assert (len(published), len(sampler.history)) == (expected, 10)
