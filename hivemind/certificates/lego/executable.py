"""Finds and runs the lego executable, which sets the DNS records of ACME challenges.

lego never runs as root, and keys and credentials are never put on its command line or on disk.
"""

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import trio
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hivemind.certificates.acme import AcmeError
from hivemind.certificates.lego.fake_acme_server import HOST, FakeAcmeServer, open_memory_file
from runtime import oom_scores

USER_ID = 65530
"""The user ID that lego runs as. Debian and systemd assign it to no user.

`nobody` is not used, because other programs that run as that user could read lego's environment.
"""
_ACCOUNT = "hivemind@localhost"
"""The name of the account in lego's working directory. It is sent only to the relay."""
_HELP_TIMEOUT_S = 30.0
_INHERITED_VARIABLES = (
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "SSL_CERT_FILE",
)
_NONEXISTENT_PATH = "/nonexistent"


def find_lego() -> str | None:
    """Return the path of lego. A release in /usr/local/bin is preferred to the system's older package."""
    return shutil.which("lego", path=f"{os.environ.get('PATH', '')}:/usr/local/bin:/usr/bin")


class LegoExecutable:
    """The lego executable on this machine. Raises AcmeError if it is not installed."""

    def __init__(self) -> None:
        path = find_lego()
        if path is None:
            raise AcmeError(
                f"domains.dns_provider: lego is not installed on {socket.gethostname()}, the leader;"
                " install it on all nodes: `apt install lego`, or a release of lego in /usr/local/bin"
            )
        self.path = path

    async def fetch_provider_help(self, provider: str) -> str:
        """Return lego's help text about the environment variables of `provider`. Raises AcmeError."""
        return await self._ask("dnshelp", f"--code={provider}")

    async def run_order(
        self,
        relay: FakeAcmeServer,
        domain: str,
        *,
        provider: str,
        variables: Mapping[str, str],
        key: ec.EllipticCurvePrivateKey,
        resolvers: Sequence[tuple[str, int]],
    ) -> str:
        """Run lego to order a certificate for `domain` from `relay`, and return its output when it exits.

        Args:
            key: the ACME account's private key.
            resolvers: (address, port) pairs. If empty, the machine's resolvers are used.

        Raises:
            AcmeError: lego cannot be started.
        """
        flags = ["--path=.", f"--server={relay.url}/directory", f"--email={_ACCOUNT}", "--accept-tos"]
        flags += [f"--domains={domain}", f"--dns={provider}"]
        flags += [f"--dns.resolvers={f'[{host}]' if ':' in host else host}:{port}" for host, port in resolvers]
        # Disable lego's propagation check, which the cluster does itself. The flags depend on the version, which
        # Debian's lego does not report.
        is_version_5 = "--account-id" in await self._ask("run", "--help")
        if is_version_5:
            arguments = ["run", *flags, "--dns.propagation.disable-ans", "--dns.propagation.disable-rns"]
        else:
            arguments = [*flags, "--dns.disable-cp", "run"]
        pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
        with _make_temporary_folder() as folder, open_memory_file(pem) as key_file:
            await trio.to_thread.run_sync(_write_ca_and_account_files, Path(folder), relay, key_file, is_version_5)
            environment = {**variables, "LEGO_CA_CERTIFICATES": "relay.pem"}
            return await self._run(arguments, environment, folder, pass_fds=[key_file])

    async def _ask(self, *arguments: str) -> str:
        # Version 4 creates its directory even just to print help.
        with _make_temporary_folder() as folder, trio.move_on_after(_HELP_TIMEOUT_S):
            return await self._run(arguments, {}, folder)
        raise AcmeError(f"domains.dns_provider: {self.path} has not responded within {_HELP_TIMEOUT_S:g} s")

    async def _run(self, arguments: Sequence[str], variables: Mapping[str, str], folder: str, **options: Any) -> str:
        inherited = {name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ}
        if os.geteuid() == 0:
            options |= {"user": USER_ID, "group": USER_ID, "extra_groups": []}
        try:
            await trio.to_thread.run_sync(_chown_to_lego_user, Path(folder))
            done = await trio.run_process(
                oom_scores.unprotected([self.path, *arguments]),
                # The libraries of some providers run programs such as `az`, or read logins in the home directory.
                env={**variables, **inherited, "PATH": _NONEXISTENT_PATH, "HOME": _NONEXISTENT_PATH},
                cwd=folder,
                capture_stdout=True,
                stderr=subprocess.STDOUT,
                check=False,
                **options,
            )
        except OSError as error:
            raise AcmeError(f"domains.dns_provider: {self.path} cannot be started: {error.strerror}") from None
        output = done.stdout.decode(errors="replace")
        if done.returncode in (126, 127):
            raise AcmeError(f"domains.dns_provider: expected a lego that all users may run: {output.strip()}")
        return output


def _make_temporary_folder() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="hivemind-lego-")


def _write_ca_and_account_files(folder: Path, relay: FakeAcmeServer, key_file: int, is_version_5: bool) -> None:
    """Write the relay's CA and an account into lego's directory. The account's key links to `key_file`."""
    account = folder / "accounts" / f"{HOST}_{relay.port}" / _ACCOUNT
    keys = account if is_version_5 else account / "keys"
    keys.mkdir(parents=True)
    (keys / f"{_ACCOUNT}.key").symlink_to(f"/proc/self/fd/{key_file}")
    (folder / "relay.pem").write_text(relay.ca)
    if is_version_5:
        # Without this file, lego would generate its own account key.
        (account / "account.json").write_bytes(msgspec.json.encode({"id": _ACCOUNT, "email": _ACCOUNT}))


def _chown_to_lego_user(folder: Path) -> None:
    if os.geteuid() == 0:
        # Change the folder's owner last, so that no other user can modify its contents in the meantime.
        for path in [*folder.rglob("*"), folder]:
            os.lchown(path, USER_ID, USER_ID)
