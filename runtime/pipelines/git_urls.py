"""Parse, validate and derive the URLs of git repositories, their submodules and their LFS servers.

Sources: git-clone(1), "Git URLs"; gitmodules(5); the page "Server Discovery" of Git LFS.
"""

import re
from collections.abc import Collection
from urllib.parse import urljoin, urlsplit

from msgspec import Struct

from consensus.model.address_validation import url_problems, without_credentials
from consensus.model.ssh import parse_ssh_address

_SCP = re.compile(r"(?P<server>(?:\w[\w.+-]*@)?(?:\w[\w.-]*|\[[0-9a-fA-F:.]+\])):(?![:]|//)(?P<path>[^-].*)")
_PORTS = {"https": 443, "http": 80, "ssh": 22, "git": 9418}


class CheckoutFailed(Exception):
    """The repository could not be read. The message gives the reason."""


class UrlOrigin(Struct, frozen=True):
    """The scheme, host and port of a URL. Credentials are sent only to a server that is equal in all three."""

    scheme: str
    host: str
    port: int


def convert_scp_to_ssh_url(url: str) -> str:
    """Return ``git@host:path`` as an ssh:// URL, and other addresses as they are."""
    match = _SCP.fullmatch(url)
    return url if match is None else f"ssh://{match['server']}/{match['path'].lstrip('/')}"


def parse_server(url: str) -> UrlOrigin:
    """Return the server of a URL that passed `check_url`."""
    place = urlsplit(convert_scp_to_ssh_url(url))
    return UrlOrigin(place.scheme, place.hostname or "", place.port or _PORTS.get(place.scheme, 0))


def is_same_server_redirect(url: str, new_url: str) -> bool:
    """Return whether credentials for `url` may follow a redirect to `new_url`: the same server, or its HTTPS port."""
    try:
        old, new = parse_server(url), parse_server(new_url)
    except ValueError:
        return False
    return old == new or (old, new) == (UrlOrigin("http", old.host, 80), UrlOrigin("https", old.host, 443))


def shares_ssh_server(url: str, other: str) -> bool:
    """Return whether both are valid SSH addresses on one server."""
    first, second = parse_ssh_address(url), parse_ssh_address(other)
    return first is not None and second is not None and first.server == second.server


def check_url(url: str, schemes: Collection[str]) -> None:
    """Raise CheckoutFailed unless `url` has one of `schemes` and names a server."""
    whole = convert_scp_to_ssh_url(url)
    for _, problem in url_problems("url", whole, schemes, login=whole.startswith("ssh://")):
        raise CheckoutFailed(problem)
    # ssh would take it for an option.
    if re.search("(^|@)-", urlsplit(whole).netloc):
        raise CheckoutFailed("expected a user and a host that do not begin with a dash")


def convert_to_https(url: str, parent: str) -> str:
    """Convert an SSH repository address to the usual HTTPS URL. Other addresses are returned unchanged.

    If the address is on the same host as the repository `parent`, the result uses the port of `parent`.
    """
    if not convert_scp_to_ssh_url(url).startswith("ssh://"):
        return url
    check_url(url, ["ssh"])
    place, known = urlsplit(convert_scp_to_ssh_url(url)), urlsplit(parent)
    if known.scheme == "https" and known.hostname == place.hostname:
        return f"https://{known.netloc}{place.path}"
    host = place.hostname or ""
    return f"https://{f'[{host}]' if ':' in host else host}{place.path}"


def resolve_submodule_url(url: str, parent: str) -> str:
    """Return the address of a submodule whose `url` may be relative to the repository `parent`."""
    if not url.startswith(("./", "../")):
        return url if url.startswith("ssh://") else without_credentials(url)
    scp = _SCP.fullmatch(parent)
    base = urlsplit(parent).path if scp is None else scp["path"]
    path = urljoin(f"https://server/{base.strip('/')}/", url).removeprefix("https://server")
    if scp is not None:
        return f"{scp['server']}:{path if base.startswith('/') else path[1:]}"
    return urlsplit(parent)._replace(path=path).geturl()


def derive_lfs_url(url: str) -> str:
    """Return the default LFS server URL for a repository that does not configure one."""
    https = re.sub("^git://([^/:]*)(:[0-9]+)?", r"https://\1", convert_to_https(url, ""))
    return f"{https.rstrip('/').removesuffix('.git')}.git/info/lfs"


def split_ssh_address(url: str) -> tuple[list[str], str]:
    """Return the arguments with which ssh reaches the server of an SSH address, and the repository's path there."""
    if (scp := _SCP.fullmatch(url)) is not None:
        return [scp["server"]], scp["path"]
    place = urlsplit(url)
    user = f"{place.username}@" if place.username else ""
    return [*(["-p", str(place.port)] if place.port else []), f"{user}{place.hostname}"], place.path
