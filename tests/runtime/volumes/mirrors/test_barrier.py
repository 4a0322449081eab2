"""Tests the replication barrier for durable responses between real pools. tests/sim/copies covers faults."""

import pytest
import trio

from consensus import commands as c
from consensus.model.app_spec import AppSpec, Port
from consensus.model.http_route import HttpRoute
from runtime.volumes.mirrors import write_loss_tracker
from runtime.volumes.mirrors.barrier import NotConfirmed, ReplicationBarrier
from runtime.volumes.mirrors.lag_clock import Stamp
from tests.runtime.volumes.mirrors.machines import open_site, until

WEB = AppSpec(
    name="web", image="i", replicas=0, ports=[Port(80)], routes=[HttpRoute(domain="a.example", durable_responses=True)]
)


async def test_only_a_failover_or_a_reboot_fails_an_open_request(tmp_path, btrfs_pool, monkeypatch):
    async with open_site(tmp_path, btrfs_pool) as site:
        a, b, proxy = await site.add("abc")
        (data,) = await site.create(a)
        site.world.feed.accepted(c.DeployApp(WEB))
        site.arrange(a, b)
        barrier = ReplicationBarrier(site.world.feed.fsm, proxy.nodes, trio.lowlevel.checkpoint)
        site.nursery.start_soon(barrier.run)
        await until(lambda: site.group.in_sync_mirror_ids == ["b"])
        began_s = trio.current_time()

        async def write(name):
            for text in ("first", "second"):
                (data / name).write_text(text)
                await barrier.wait("default", began_s)
                assert (b.find_reported_snapshot() / name).read_text() == text

        async with trio.open_nursery() as clients:
            for name in "wxyz":
                clients.start_soon(write, name)
        snapshot = b.find_reported_snapshot()
        await barrier.wait("default", began_s)
        assert b.find_reported_snapshot() == snapshot

        site.world.feed.accepted(c.BeginHandover("data", "b"))
        await until(lambda: site.end_tasks() or site.group.writer == "b")
        await b.stop()
        await b.start()
        await barrier.wait("default", began_s)

        await site.fail_over(b, a)
        await a.stop()
        await a.start()
        with pytest.raises(NotConfirmed, match="volume data has failed over"):
            await barrier.wait("default", began_s)
        began_s = trio.current_time()
        await barrier.wait("default", began_s)

        monkeypatch.setattr(write_loss_tracker, "read_stamp", lambda: Stamp("next boot", 0.0, 0.0))
        with pytest.raises(NotConfirmed, match="its machine has restarted"):
            await barrier.wait("default", began_s)
