"""What we rely on in PySyncObj, and what must never be used of it."""

import inspect
import pickle
from annotationlib import Format, get_annotations

import msgspec
import pysyncobj.pickle
import pysyncobj.syncobj
import pytest
import trio
from pysyncobj import SyncObj
from pysyncobj.version import VERSION

from consensus.raft import RaftConfig
from consensus.raft.core import Core
from consensus.raft.pickle_replacement import MsgpackPickleStandIn
from consensus.raft.pysyncobj_adapter import PINNED_VERSION, SyncObjBase, patch_pysyncobj

OVERRIDDEN = {
    "_SyncObj__generateRaftTimeout": "(self)",
    "_SyncObj__sendAppendEntries": "(self)",
    "_SyncObj__sendNextNodeIdx": "(self, node, reset=False, nextNodeIdx=None, success=False)",
    "_SyncObj__setState": "(self, newState)",
}
CALLED = {
    "_applyCommand": "(self, command, callback, commandType=None)",
    "_SyncObj__onBecomeLeader": "(self)",
    "_SyncObj__onMessageReceived": "(self, node, message)",
    "_SyncObj__onNodeConnected": "(self, node)",
    "_SyncObj__onNodeDisconnected": "(self, node)",
    "_SyncObj__onReadonlyNodeConnected": "(self, node)",
    "_SyncObj__onReadonlyNodeDisconnected": "(self, node)",
    "_SyncObj__setCurrentTerm": "(self, term, votedForNodeId)",
}


def test_the_pysyncobj_version_is_the_reviewed_one():
    assert VERSION == PINNED_VERSION, "read the new PySyncObj whole before raising the pin"


@pytest.mark.parametrize(("name", "signature"), sorted((OVERRIDDEN | CALLED).items()))
def test_private_pysyncobj_methods_are_unchanged(name, signature):
    assert str(inspect.signature(getattr(SyncObj, name))) == signature


def test_every_private_method_that_we_override_exists(bench):
    ours = {
        name
        for kind in Core.__mro__
        if kind.__module__.startswith("consensus.")
        for name, value in vars(kind).items()
        if callable(value) and (name.startswith("_SyncObj__") or hasattr(SyncObj, name)) and not name.startswith("__")
    }
    assert ours == set(OVERRIDDEN)


def test_the_library_initializes_every_redirected_field(bench):
    redirected = {name for name, value in vars(SyncObjBase).items() if isinstance(value, property)}
    assert redirected
    assert redirected <= set(SyncObj.__init__.__code__.co_names)
    declared = get_annotations(SyncObjBase, format=Format.FORWARDREF)
    assert declared
    assert declared.keys() <= vars(bench.core).keys()


def test_the_library_and_the_core_share_their_state(bench):
    core = bench.core
    bench.lead()
    assert (core.raftCurrentTerm, core.raftCommitIndex, core._getLeader()) == (core.term, core.commit_index, "a")
    assert core.other_voters is core._SyncObj__otherNodes
    assert core.learners is core._SyncObj__readonlyNodes
    assert core.connected is core._SyncObj__connectedNodes
    assert core.next_index is core._SyncObj__raftNextIndex
    assert core.match_index is core._SyncObj__raftMatchIndex


def test_the_codec_takes_plain_types_only():
    assert MsgpackPickleStandIn.loads(MsgpackPickleStandIn.dumps({"a": [1, b"x"]})) == {"a": [1, b"x"]}
    with pytest.raises(TypeError):
        MsgpackPickleStandIn.dumps(object())


def test_only_our_journal_is_accepted():
    patch_pysyncobj()
    with pytest.raises(TypeError):
        pysyncobj.syncobj.createJournal("/tmp/journal")


async def test_nothing_is_ever_pickled(cluster, monkeypatch):
    """Election, replication, snapshot, membership and restart, with pickle made a trap."""

    def trap(*_args, **_kwargs):
        raise AssertionError("pickle was used")

    for module in (pickle, pysyncobj.pickle):
        for name in ("load", "loads", "dump", "dumps"):
            monkeypatch.setattr(module, name, trap)
    for name in ("_load", "_loads"):
        monkeypatch.setattr(pickle, name, trap)
    cluster.config = msgspec.structs.replace(RaftConfig.local(), snapshot_after_entries=20, tail_entries_kept=2)
    founder = await cluster.found("a")
    await cluster.leader()
    for number in range(50):
        await founder.propose(b"%d" % number, timeout_s=30)
    await cluster.join("b", ["a"])
    with trio.fail_after(30):
        await founder.wait_caught_up("b")
    await founder.add_voter("b", timeout_s=30)
    await cluster["b"].kill()
    await cluster["b"].start()
    leader = await cluster.leader()
    await leader.propose(b"x", timeout_s=30)
    await cluster.settle()
