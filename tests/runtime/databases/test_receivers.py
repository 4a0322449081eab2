"""Tests that a volume replica accepts WAL only from the server on the writer node."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from runtime.databases.peer_calls import ReceiveRequest
from runtime.databases.receivers import WalReceivers
from runtime.volumes.results import VolumeBusy, VolumeNotHere
from tests.consensus.apply.test_database_reports import make_database_cluster


async def request_stream_resume(state, root, task_id):
    """Ask the mirror to go on with its stream. It has no WAL, so a request that it admits ends with VolumeNotHere."""
    stream = state.databases["db"].stream
    request = ReceiveRequest(
        app="db",
        stream=stream.id,
        task_id=task_id,
        address="10.0.0.2",
        port=5432,
        password="password",
        segment_bytes=1024,
        resumes=True,
    )
    await WalReceivers(stream.node_id, root, lambda: state, helpers=None, store=None).receive(request)


async def test_a_server_on_another_node_is_refused(tmp_path):
    site = make_database_cluster()
    site.confirm("n2")
    [task] = site.state.tasks.values()
    with pytest.raises(VolumeNotHere, match="received WAL is missing"):
        await request_stream_resume(site.state, tmp_path, task.id)

    moved = replace(site.state, tasks=site.state.tasks.set(task.id, replace(task, node_id="n3")))
    with pytest.raises(VolumeBusy, match="node n1 writes"):
        await request_stream_resume(moved, tmp_path, task.id)


async def test_a_former_writer_is_refused_during_and_after_a_failover(tmp_path):
    site = make_database_cluster()
    site.confirm("n2")
    [former] = site.state.tasks
    site.lose_writer()
    with pytest.raises(VolumeBusy, match="n1 is marked as lost"):
        await request_stream_resume(site.state, tmp_path, former)

    site.accepted(site.make_failover("n2"))
    site.arrange("n3", writer="n2")
    site.accepted(c.OpenWalStream("db", "n2", "n3"))
    with pytest.raises(VolumeBusy, match="does not know this WAL stream"):
        await request_stream_resume(site.state, tmp_path, former)
