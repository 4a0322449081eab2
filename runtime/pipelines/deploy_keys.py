"""Let git authenticate to an SSH server with a deploy key, and verify the server's host key.

The machine's own SSH settings, keys and agent are not used. The key is held in an anonymous file that exists only in
memory, so not even a crash leaves it behind.
"""

import os
import re
import shlex
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import trio
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
    load_ssh_private_key,
)

from consensus.model.ssh import compute_fingerprint, parse_host_keys
from runtime.pipelines.git_urls import CheckoutFailed
from runtime.system_calls import create_memory_file

_ALIAS = "git-server"
"""The server's name in known_hosts, which is the same whichever of its addresses responds."""
_OPTIONS = (
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "IdentityAgent=none",
    "PreferredAuthentications=publickey",
    "GlobalKnownHostsFile=/dev/null",
    "CheckHostIP=no",
    "UpdateHostKeys=no",
    f"HostKeyAlias={_ALIAS}",
    "ConnectTimeout=10",
    "ServerAliveInterval=15",
    "LogLevel=ERROR",
)


class Unreachable(CheckoutFailed):
    """ssh could not connect to one address of the server. Another address may work."""


class _KeyRefused(CheckoutFailed):
    """The server does not know the deploy key."""


class _HostKeyChanged(CheckoutFailed):
    """The server presented none of the known host keys. The message is the fingerprint of its key."""


def generate_key_pair(seed: bytes | None = None) -> tuple[bytes, str]:
    """Return a new private key in the format of OpenSSH, and its public key."""
    key = Ed25519PrivateKey.generate() if seed is None else Ed25519PrivateKey.from_private_bytes(seed)
    public = key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    return key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()), public


def is_private_key(text: str) -> bool:
    return "PRIVATE KEY-----" in text


def make_ssh_error(lines: Sequence[str]) -> CheckoutFailed | None:
    """Return the error for a failed git command's output, or None if the failure is not related to SSH."""
    text = "\n".join(lines)
    if "Host key verification failed" in text:
        shown = re.search(r"SHA256:[A-Za-z0-9+/]+", text)
        return _HostKeyChanged("another key" if shown is None else shown[0])
    if re.search(r"Permission denied \(.*publickey", text):
        return _KeyRefused("the server refuses the SSH key")
    if (refusal := re.search("ssh: (connect to host .*)", text)) is not None:
        return Unreachable(f"cannot {refusal[1]}")
    # Git's own message is uninformative; the server's message comes before it.
    before, found, _ = text.partition("fatal: Could not read from remote repository")
    said = " ".join(re.sub(r"(?m)^(remote|error|ERROR):\s*=*", "", before).split())
    return CheckoutFailed(said[:500]) if found and said else None


class DeployKey:
    """A private key for one SSH server.

    Args:
        host_keys: the server must present one of these. If there are none, its first key is trusted and passed to
            `pin`.
        pin: stores a host key. Raises CheckoutFailed if a different key was stored in the meantime.
        way_out: instructions for the user on how to accept a new host key.
    """

    def __init__(
        self, private_key: str, host_keys: Sequence[str], pin: Callable[[str], Awaitable[None]], way_out: str
    ) -> None:
        # ssh rejects keys with Windows line endings, or without a final newline.
        self._private_key = private_key.replace("\r\n", "\n").strip() + "\n"
        self._host_keys = list(host_keys)
        self._pin = pin
        self._way_out = way_out

    @asynccontextmanager
    async def open(self, address: str, port: int) -> AsyncIterator[dict[str, str]]:
        """Yield the environment variables that make git connect with this key, and only to this IP address and port.

        Raises CheckoutFailed.
        """
        if shutil.which("ssh") is None:
            raise CheckoutFailed("this machine has no ssh; install the package openssh-client")
        known_hosts = "".join(f"{_ALIAS} {key}\n" for key in self._host_keys)
        with _hold_in_memory(self._private_key) as identity, _hold_in_memory(known_hosts) as hosts:
            options = (
                *_OPTIONS,
                f"HostName={address}",
                f"Port={port}",
                f"IdentityFile={identity}",
                f"UserKnownHostsFile={hosts}",
                f"StrictHostKeyChecking={'yes' if self._host_keys else 'accept-new'}",
            )
            command = ["ssh", "-F", os.devnull, *(f"-o{option}" for option in options)]
            try:
                yield {"GIT_SSH_COMMAND": shlex.join(command), "GIT_SSH_VARIANT": "ssh"}
            except _HostKeyChanged as error:
                expected = " or ".join(map(compute_fingerprint, self._host_keys))
                reason = f"the server shows {error} as its host key, expected {expected}"
                raise CheckoutFailed(f"{reason}; if its key was replaced: {self._way_out}") from error
            except _KeyRefused as error:
                raise CheckoutFailed(await trio.to_thread.run_sync(self._explain_key_rejection)) from error
            if not self._host_keys:
                await self._trust(await trio.Path(hosts).read_text())

    async def _trust(self, known_hosts: str) -> None:
        try:
            key = parse_host_keys(known_hosts)[0]
        except ValueError:
            raise CheckoutFailed("expected a host key of type Ed25519, ECDSA or RSA") from None
        await self._pin(key)
        self._host_keys = [key]

    def _explain_key_rejection(self) -> str:
        load = load_ssh_private_key if "OPENSSH" in self._private_key else load_pem_private_key
        try:
            key = load(self._private_key.encode(), None)
            public = key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
        except ValueError, TypeError, UnsupportedAlgorithm:
            return "repository_secret: expected a private SSH key without a passphrase"
        return f"the server refuses the key in repository_secret; add it to the repository's deploy keys: {public}"


@contextmanager
def _hold_in_memory(text: str) -> Iterator[Path]:
    """Yield the path of an in-memory file that contains `text`.

    The path goes through this process's /proc entry, because ssh closes the file descriptors that it inherits.
    """
    with open(create_memory_file("ssh"), "w", encoding="utf-8") as file:
        os.fchmod(file.fileno(), 0o600)
        file.write(text)
        file.flush()
        yield Path(f"/proc/{os.getpid()}/fd/{file.fileno()}")
