"""Tests that OpenSSH's client gets valid signatures from a build's SSH agent."""

import os
import subprocess
from pathlib import Path

import pytest
import trio

from runtime.engine.docker.ssh_agent import SshAgent, parse_private_key


@pytest.mark.slow
@pytest.mark.needs("ssh-keygen")
@pytest.mark.parametrize("kind", ["ed25519", "ecdsa -b 256", "ecdsa -b 521 -m PEM", "rsa -b 2048"])
async def test_signatures_are_valid(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    async def run(command: str) -> None:
        environment = {**os.environ, "SSH_AUTH_SOCK": "agent"}
        await trio.run_process(command, shell=True, env=environment, stdout=subprocess.DEVNULL)

    async def serve(stream: trio.SocketStream) -> None:
        agent = SshAgent([key])
        async for data in stream:
            for byte in data:
                await stream.send_all(b"".join(agent.handle(bytes([byte]))))

    monkeypatch.chdir(tmp_path)
    await run(f"ssh-keygen -q -N '' -f key -t {kind}")
    key = parse_private_key((tmp_path / "key").read_bytes())
    (tmp_path / "key").unlink()
    with trio.socket.socket(trio.socket.AF_UNIX) as socket:
        await socket.bind("agent")
        socket.listen()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(socket)])
            await run("echo text | ssh-keygen -q -Y sign -n test -f key.pub > signature")
            nursery.cancel_scope.cancel()
    await run("echo text | ssh-keygen -Y check-novalidate -n test -s signature")


def test_non_key_files_are_refused_without_showing_their_content() -> None:
    with pytest.raises(ValueError, match=r"^expected a private Ed25519, ECDSA or RSA key without a passphrase$"):
        parse_private_key(b"-----BEGIN OPENSSH PRIVATE KEY-----\nsecret")
