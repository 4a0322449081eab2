"""What new machines get from this node: the install script, and the program that the node runs.

Both are for everybody who reaches the API, since Hivemind's source is open and neither has a secret of the cluster.
"""

from __future__ import annotations

import hashlib
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import IO

import trio

from api.interfaces.installer import Program
from consensus.log.errors import Unavailable
from consensus.model.node import NodeFacts
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.installation import unpack
from hivemind.installation.script import script
from runtime import oom_scores
from runtime.container_access import GatewayError

_PIECE_BYTES = 1 << 18
_MOST_TOKENS = 200
"""Their proofs are one header, which Python's HTTP client limits to 64 KiB."""


class Installer:
    """Gives new machines the install script and the program.

    Args:
        folder: where the program's archive is kept while the daemon runs.
        peer_port: the port at which new nodes join.
        facts: of this node.
        speaks_tls: whether the API's port does.
    """

    def __init__(self, folder: Path, peer_port: int, fsm: StateMachine, facts: NodeFacts, *, speaks_tls: bool) -> None:
        self._facts = facts
        self._speaks_tls = speaks_tls
        self._folder = folder
        self._peer_port = peer_port
        self._fsm = fsm
        self._packing = trio.Lock()
        self._archive: tuple[IO[bytes], str] | None = None

    def script(self, scheme: str, host: str) -> bytes:
        """The install script for a machine that reaches this node as `host`, which may have a port."""
        name = re.sub(r":\d+$", "", host)
        if name.strip("[]") in self._fsm.state.addresses:
            # The peer port need not be open there, and the address may move in the middle of a join.
            name = _bracket(self._facts.address)
        cluster = self._fsm.state.cluster
        ca = cluster.ca_certificate_pem.decode() if cluster is not None and scheme == "https" else ""
        return script(f"{scheme}://{host}", f"{name}:{self._peer_port}", ca).encode()

    def script_for_own_address(self) -> bytes:
        """Return the install script for a machine that reaches this node at the address that other nodes use."""
        host = _bracket(self._facts.address)
        return self.script("https" if self._speaks_tls else "http", f"{host}:{self._facts.api_port}")

    async def program(self, nonce: str) -> Program:
        """Raises Unavailable if the program cannot be packed."""
        file, digest = await self._pack_once()
        proofs = [unpack.proof(each, nonce=nonce, digest=digest) for each in secret_hashes(self._fsm.state)]
        size = os.fstat(file.fileno()).st_size
        return Program(size, {unpack.PROOF_HEADER: " ".join(proofs)}, _pieces(file, size))

    @asynccontextmanager
    async def download(self, _: None) -> AsyncIterator[AsyncIterator[bytes]]:
        """Open the archive for another node of the cluster. Raises GatewayError if the program cannot be packed."""
        try:
            file, _digest = await self._pack_once()
        except (Unavailable, OSError) as error:
            raise GatewayError(str(error)) from error
        async with _pieces(file, os.fstat(file.fileno()).st_size) as pieces:
            yield pieces

    async def _pack_once(self) -> tuple[IO[bytes], str]:
        async with self._packing:
            if self._archive is None:
                self._archive = await trio.to_thread.run_sync(_packed, self._folder)
            return self._archive


def _bracket(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def secret_hashes(state: State) -> list[str]:
    """The hashes of the secrets of the cluster's own join token and of the newest others. Raises Unavailable."""
    if state.cluster is None:
        raise Unavailable("this node does not know its cluster yet")
    newest = sorted(state.join_tokens.values(), key=lambda token: token.created_at_s, reverse=True)
    return [state.cluster.join_secret_hash, *(token.secret_hash for token in newest[:_MOST_TOKENS])]


def _packed(folder: Path) -> tuple[IO[bytes], str]:
    """The archive, in a file without a name, and its digest."""
    file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 It stays open.
    # In a process of its own: packing would hold this one's interpreter for some seconds.
    done = subprocess.run(
        oom_scores.unprotected([sys.executable, "-m", "hivemind.installation.program"]),
        stdout=file,
        stderr=subprocess.PIPE,
        check=False,
    )
    if done.returncode != 0:
        file.close()
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise Unavailable(f"this node cannot package its installation: {reason}")
    file.seek(0)
    return file, hashlib.file_digest(file, "sha256").hexdigest()


@asynccontextmanager
async def _pieces(file: IO[bytes], size: int) -> AsyncIterator[AsyncIterator[bytes]]:
    async def read() -> AsyncIterator[bytes]:
        for start in range(0, size, _PIECE_BYTES):
            yield await trio.to_thread.run_sync(os.pread, file.fileno(), _PIECE_BYTES, start)

    yield read()
