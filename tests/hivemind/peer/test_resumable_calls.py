"""Tests that a resumable call survives a connection reset at any step, runs at most once, and ends with its caller."""

import socket
from functools import partial

import pytest
import trio

from hivemind.peer import PeerConfig, resumable_calls
from hivemind.peer.connection import Connection, ConnectionLost
from hivemind.peer.messages import Request, Response
from hivemind.peer.resumable_calls import ResumableCalls
from runtime.peers.errors import PeerRefusal, PeerUnreachable

CONFIG = PeerConfig(redial_min_s=0.001, resume_s=600)


class RemoteOperation:
    """An operation that node a calls at node b."""

    def __init__(self, cluster, config=CONFIG):
        self.a, self.b = cluster.channel("a", config=config), cluster.channel("b", config=config)
        self.b.serve("work", self._serve)
        self.call = partial(self.a.call, "b", "work", None, timeout_s=30, index=1)
        self.runs = 0
        self.began, self.may_end, self.ended = trio.Event(), trio.Event(), trio.Event()

    async def _serve(self, peer, body):
        self.runs += 1
        self.began.set()
        try:
            await self.may_end.wait()
        finally:
            self.ended.set()
        return "done"

    def reset(self):
        self.a._calls._connections["b"]._connection.stream.transport_stream.socket.shutdown(socket.SHUT_RDWR)

    async def expect_failure(self):
        with pytest.raises(PeerUnreachable) as raised:
            await self.call()
        assert raised.value.ambiguous


@pytest.fixture
async def remote_operation(cluster):
    made = RemoteOperation(cluster)
    await cluster.start(made.a, made.b)
    # A daemon that has only just started cannot rule out that its predecessor got a request.
    made.b._resumable._complete_since_s -= 60
    return made


def drop_messages(monkeypatch, *kinds):
    """End a connection instead of delivering the next message of each kind, in turn. Returns those still to lose."""
    receive, remaining = Connection.receive_batch, list(kinds)

    async def receive_or_lose(connection):
        messages = await receive(connection)
        if remaining and any(isinstance(each, remaining[0]) for each in messages or ()):
            del remaining[0]
            raise ConnectionLost("reset")
        return messages

    monkeypatch.setattr(Connection, "receive_batch", receive_or_lose)
    return remaining


@pytest.mark.parametrize("first", [Request, Response])
@pytest.mark.parametrize("later", [(), (Request,), (Response,), (Response, Response)])
async def test_a_call_runs_once_whichever_messages_are_lost(remote_operation, monkeypatch, first, later):
    remaining = drop_messages(monkeypatch, first, *later)
    remote_operation.may_end.set()
    assert (await remote_operation.call(), remote_operation.runs, remaining) == ("done", 1, [])


async def test_a_call_whose_result_has_expired_is_not_repeated(remote_operation, monkeypatch):
    monkeypatch.setattr(resumable_calls, "_MAX_RESULTS", 0)
    drop_messages(monkeypatch, Response)
    remote_operation.may_end.set()
    await remote_operation.expect_failure()
    assert remote_operation.runs == 1


async def test_an_older_version_is_not_called_twice(remote_operation, monkeypatch):
    monkeypatch.setattr(ResumableCalls, "serve", lambda self, peer, sent: self._services.call(peer, sent.service, None))
    drop_messages(monkeypatch, Response)
    remote_operation.may_end.set()
    await remote_operation.expect_failure()
    assert remote_operation.runs == 1


async def test_a_restarted_daemon_is_not_called_again(remote_operation, cluster):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(remote_operation.expect_failure)
        await remote_operation.began.wait()
        del cluster.addresses["b"]
        restarted = RemoteOperation(cluster)
        await cluster.start(restarted.b)
        await remote_operation.b.aclose()
    assert restarted.runs == 0


async def test_a_refusal_reaches_the_caller_after_a_reset(remote_operation):
    async def refuse(peer, body):
        remote_operation.reset()
        raise PeerRefusal("full", "no space")

    remote_operation.b.serve("refuse", refuse)
    with pytest.raises(PeerRefusal, match="no space"):
        await remote_operation.a.call("b", "refuse", None, timeout_s=30, index=1)


@pytest.mark.parametrize("end", ["cancels", "cancels during a reset", "exits"])
async def test_a_handler_ends_with_its_caller_before_the_grace_period(remote_operation, end):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(remote_operation.expect_failure)
        await remote_operation.began.wait()
        if end == "exits":
            await remote_operation.a.aclose()
        elif end == "cancels during a reset":
            remote_operation.reset()
        nursery.cancel_scope.cancel()
    with trio.fail_after(30):
        await remote_operation.ended.wait()


async def test_a_handler_ends_if_its_caller_is_unreachable(cluster):
    work = RemoteOperation(cluster, PeerConfig(resume_s=0.01))
    await cluster.start(work.a, work.b)
    del cluster.addresses["a"]
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work.expect_failure)
            await work.began.wait()
            await work.a.aclose()
            await work.ended.wait()
