"""Tests the psql session against a fake `psql` whose output arrives in chunks of any size."""

import math
import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from runtime.databases.psql_session import RESPONSE_TIMEOUT_S, QueryFailed, SessionLost, open_session, quote


class Psql:
    """Answers each statement with its text, except those that begin with `fail`, `quit` or `hold`."""

    def __init__(self, piece_bytes=1000):
        self._piece_bytes, self._held = piece_bytes, b""
        self._send, self._output = trio.open_memory_channel(math.inf)

    @asynccontextmanager
    async def exec_stream(self, engine_id, command, env):
        yield SimpleNamespace(send=self._read, receive=self._output.receive)

    async def _read(self, data):
        statement, mark = re.fullmatch(rb"(.*);\n\\if.*\\echo (\S+ \d+) :ERROR\n", data, re.DOTALL).groups()
        if statement == b"quit":
            self._send.send_nowait(("stderr", b"FATAL: terminating connection\n"))
            self._send.send_nowait(("stdout", b""))
            return
        self._held += b"%s\n%s %s\n" % (statement, mark, b"true" if statement.startswith(b"fail") else b"false")
        while self._held and statement != b"hold":
            self._send.send_nowait(("stdout", self._held[: self._piece_bytes]))
            self._held = self._held[self._piece_bytes :]


@pytest.mark.parametrize("piece_bytes", [1, 7, 1000])
async def test_a_session_continues_after_a_failed_statement(piece_bytes):
    async with open_session(Psql(piece_bytes), "e") as session:
        with pytest.raises(QueryFailed, match=r"^fail with two lines$"):
            await session.ask("fail with\n  two lines")
        assert await session.ask("row\n" * 30) == b"row\n" * 30


async def test_the_result_of_a_cancelled_statement_is_discarded():
    async with open_session(Psql(), "e") as session:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(session.ask, "hold")
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        assert await session.ask("next") == b"next"


async def test_a_psql_exit_is_explained_by_its_last_output():
    async with open_session(Psql(), "e") as session:
        with pytest.raises(SessionLost, match="terminating connection"):
            await session.ask("quit")


async def test_an_unresponsive_server_ends_the_session(autojump_clock):
    async with open_session(Psql(), "e") as session:
        began_s = trio.current_time()
        with pytest.raises(SessionLost, match="does not respond"):
            await session.ask("hold")
        assert trio.current_time() - began_s == pytest.approx(RESPONSE_TIMEOUT_S)


def test_a_quoted_literal_cannot_be_escaped():
    assert quote("it's'; --") == "'it''s''; --'"
