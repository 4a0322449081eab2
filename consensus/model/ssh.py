"""Parses the SSH addresses of git repositories and the host keys of their servers.

Sources: git-clone(1), "Git URLs"; sshd(8), "SSH_KNOWN_HOSTS FILE FORMAT"; RFC 4253, 6.6.
"""

import base64
import hashlib
import re
from collections.abc import Iterator

from msgspec import Struct

from consensus.model.address_validation import find_host_port_problems

_LOGIN = r"(?P<user>\w[\w.+-]*)@(?P<host>\[[0-9a-fA-F:.]+\]|\w[\w.-]*)"
_PATH = r"(?P<path>[\w~/][\w~/.+@=%-]*)"
_FORMS = (
    re.compile(rf"ssh://{_LOGIN}(?::(?P<port>[0-9]{{1,5}}))?/{_PATH}", re.ASCII),
    re.compile(rf"{_LOGIN}:{_PATH}", re.ASCII),
)
_HOST_KEY = re.compile(r"(?:^|\s)(ssh-ed25519|ssh-rsa|ecdsa-sha2-nistp(?:256|384|521))\s+([A-Za-z0-9+/]+=*)(?!\S)")


class SshAddress(Struct, frozen=True):
    """The parts of ``ssh://user@host:port/path`` or ``user@host:path``. An IPv6 `host` has its brackets."""

    user: str
    host: str
    port: int
    path: str

    @property
    def server(self) -> str:
        return f"{self.host.lower()}:{self.port}"


class PinnedHostKey(Struct, frozen=True):
    """The host key that `server` (``host:port``) presented at the first connection."""

    server: str
    key: str


def looks_like_ssh_address(url: str) -> bool:
    """Return whether `url` looks like an SSH address, without validating it."""
    return url.startswith("ssh://") or re.match("[^/:]+@[^/]*:", url) is not None


def parse_ssh_address(url: str) -> SshAddress | None:
    """Parse an SSH address that includes a user. Return None if `url` is not one.

    No part of the result can be mistaken for a command-line option.
    """
    for form in _FORMS:
        if (match := form.fullmatch(url)) is not None:
            return SshAddress(match["user"], match["host"], int(match.groupdict().get("port") or 22), match["path"])
    return None


def ssh_address_problems(field: str, url: str) -> Iterator[tuple[str, str]]:
    address = parse_ssh_address(url)
    if address is None:
        yield field, "expected an SSH address such as git@host:user/repo.git or ssh://git@host:2222/user/repo.git"
    else:
        yield from find_host_port_problems(field, address.server)


def parse_host_keys(text: str) -> list[str]:
    """Parse a .pub or known_hosts file, and return its keys as ``type base64``. Raises ValueError."""
    keys = []
    for line in text.splitlines():
        if line.strip() and not line.lstrip().startswith("#"):
            match = _HOST_KEY.search(line)
            # A marker, such as @revoked, changes the meaning of the line.
            if match is None or line.lstrip().startswith("@") or not _is_key_of_type(match[2], match[1]):
                raise ValueError("expected a public key in each line, such as ssh-ed25519 AAAAC3Nz…")
            keys.append(f"{match[1]} {match[2]}")
    if not keys:
        raise ValueError("expected a public key such as ssh-ed25519 AAAAC3Nz…")
    return keys


def _is_key_of_type(encoded: str, kind: str) -> bool:
    try:
        return base64.b64decode(encoded)[4:].startswith(kind.encode())
    except ValueError:
        return False


def compute_fingerprint(key: str) -> str:
    """Return the fingerprint of a key from `parse_host_keys`, in the format of `ssh-keygen -l`."""
    digest = hashlib.sha256(base64.b64decode(key.split()[1])).digest()
    return f"SHA256:{base64.b64encode(digest).decode().rstrip('=')}"
