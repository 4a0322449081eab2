"""Serves new machines the install script, and an archive of the Hivemind installation that this node runs.

Both are available without authentication, because Hivemind is open source and neither contains a cluster secret.
"""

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

from api.interfaces.installer import BuildArchive
from consensus.log.errors import Unavailable
from consensus.model.node import NodeFacts
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.installation import unpack
from hivemind.installation.script import script
from runtime import oom_scores
from runtime.container_access import GatewayError

_CHUNK_BYTES = 1 << 18
_MAX_TOKENS = 200
"""The maximum number of authenticity proofs sent with a download of the archive. There is one per join token.

All proofs go into one header, which Python's HTTP client limits to 64 KiB.
"""


class InstallerDownloads:
    """Provides the install script and the Hivemind archive to new machines.

    Args:
        folder: where the archive is kept while the daemon runs.
        peer_port: the port on which new nodes join.
        facts: this node's facts, such as its address.
        speaks_tls: whether the API port accepts TLS.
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
        """Return the install script for a machine that reaches this node at `host`, which may include a port."""
        name = re.sub(r":\d+$", "", host)
        if name.strip("[]") in self._fsm.state.addresses:
            # This is a floating IP. The peer port may be closed on it, and it may move during a join, so use the node's
            # own address.
            name = _bracket_ipv6(self._facts.address)
        cluster = self._fsm.state.cluster
        ca = cluster.ca_certificate_pem.decode() if cluster is not None and scheme == "https" else ""
        return script(f"{scheme}://{host}", f"{name}:{self._peer_port}", ca).encode()

    def render_script_for_own_address(self) -> bytes:
        """Return the install script for a machine that reaches this node at its advertised address."""
        host = _bracket_ipv6(self._facts.address)
        return self.script("https" if self._speaks_tls else "http", f"{host}:{self._facts.api_port}")

    async def program(self, nonce: str) -> BuildArchive:
        """Return the Hivemind archive with one authenticity proof per join token.

        A new machine uses its join token to verify the matching proof.

        Raises Unavailable if the archive cannot be built.
        """
        file, digest = await self._get_or_build_archive()
        proofs = [unpack.proof(each, nonce=nonce, digest=digest) for each in list_join_secret_hashes(self._fsm.state)]
        size = os.fstat(file.fileno()).st_size
        return BuildArchive(size, {unpack.PROOF_HEADER: " ".join(proofs)}, _read_chunks(file, size))

    @asynccontextmanager
    async def stream_archive_to_peer(self, _: None) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream the archive to another node of the cluster. Raises GatewayError if the archive cannot be built."""
        try:
            file, _digest = await self._get_or_build_archive()
        except (Unavailable, OSError) as error:
            raise GatewayError(str(error)) from error
        async with _read_chunks(file, os.fstat(file.fileno()).st_size) as pieces:
            yield pieces

    async def _get_or_build_archive(self) -> tuple[IO[bytes], str]:
        async with self._packing:
            if self._archive is None:
                self._archive = await trio.to_thread.run_sync(_build_archive, self._folder)
            return self._archive


def _bracket_ipv6(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def list_join_secret_hashes(state: State) -> list[str]:
    """Return the secret hashes of the cluster's default join token and of its newest other join tokens.

    Raises Unavailable if the node has no cluster state yet.
    """
    if state.cluster is None:
        raise Unavailable("this node does not know its cluster yet")
    newest = sorted(state.join_tokens.values(), key=lambda token: token.created_at_s, reverse=True)
    return [state.cluster.join_secret_hash, *(token.secret_hash for token in newest[:_MAX_TOKENS])]


def _build_archive(folder: Path) -> tuple[IO[bytes], str]:
    """Build the Hivemind archive in an anonymous temporary file. Return the file and its SHA-256 digest."""
    file = tempfile.TemporaryFile(dir=folder)  # noqa: SIM115 It stays open.
    # Use a subprocess, because packing would hold this process's GIL for several seconds.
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
async def _read_chunks(file: IO[bytes], size: int) -> AsyncIterator[AsyncIterator[bytes]]:
    async def read() -> AsyncIterator[bytes]:
        for start in range(0, size, _CHUNK_BYTES):
            yield await trio.to_thread.run_sync(os.pread, file.fileno(), _CHUNK_BYTES, start)

    yield read()
