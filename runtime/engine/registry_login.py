"""Image registry credentials, and choosing the right ones for an image.

Credentials apply to a *place*: a registry host with an optional path prefix, such as ``ghcr.io/team``. Apart from
implementations of `RegistryLogins`, nothing here does I/O.
"""

from collections.abc import Iterable
from typing import Any, Protocol

from msgspec import Struct

from consensus.model.image import repository

_HUB = "docker.io"
_HUB_NAMES = frozenset({"index.docker.io", "registry-1.docker.io", "registry.hub.docker.com", "hub.docker.com"})
_API_PATHS = ("", "v1", "v2")


class RegistryLogin(Struct, frozen=True, kw_only=True):
    """Credentials for an image registry.

    Attributes:
        place: the registry's host, optionally with a path prefix, as in ``ghcr.io/team``.
        username: "" if `password` is an identity token (OAuth 2), which the engine exchanges for access tokens.
        source: where the credentials come from, for messages: ``secret 'ghcr'``.
    """

    place: str
    username: str
    password: str
    source: str

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [("place", self.place), ("source", self.source)]

    def __repr__(self) -> str:
        # Omit the password, in case the object ends up in an error or a log line.
        return f"RegistryLogin({self.place!r}, source={self.source!r})"


class RegistryLogins(Protocol):
    """Looks up each namespace's registry credentials. They are read for every pull, so changes apply at once."""

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        """Return the credentials with which apps in `namespace` pull `image`, or None. Raises LoginUnavailable."""
        ...


class NoLogins:
    """A `RegistryLogins` that never has any credentials."""

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        return None


def normalize_registry_prefix(text: str) -> str:
    """Normalize a user-supplied registry host or URL, such as ``https://index.docker.io/v1/`` to ``docker.io``."""
    host, _, path = text.strip().rpartition("://")[2].rstrip("/").partition("/")
    host = _HUB if host.lower() in _HUB_NAMES else host.lower()
    return host if path in _API_PATHS else f"{host}/{path}"


def get_registry_api_host(host: str) -> str:
    """Return the host that serves a registry's API. For Docker Hub, it differs from the host in image names."""
    return "registry-1.docker.io" if normalize_registry_prefix(host) == _HUB else host


def is_registry_prefix(place: str) -> bool:
    """Return whether `place` starts with a registry host.

    A first component without a dot or a port, other than `localhost`, is a Docker Hub user name.
    """
    host = place.partition("/")[0]
    return "." in host or ":" in host or host == "localhost"


def default_username(place: str) -> str:
    """Return the user name that a registry expects with a token, for secrets that specify no user name."""
    host = place.partition("/")[0]
    if host.endswith(".amazonaws.com"):
        return "AWS"
    if host == "gcr.io" or host.endswith((".gcr.io", ".pkg.dev")):
        return "oauth2accesstoken"
    return "token"


def find_longest_registry_prefix(image: str, places: Iterable[str]) -> str | None:
    """Return the longest of `places` that is a prefix of the normalized image name, or None."""
    host, _, path = repository(image).partition("/")
    name = f"{normalize_registry_prefix(host)}/{path}"
    return max((place for place in places if f"{name}/".startswith(f"{place}/")), key=len, default=None)


def get_registry_host(image: str) -> str:
    """Return the host of the image's registry."""
    return repository(image).partition("/")[0]


def format_access_denied(image: str, namespace: str, login: RegistryLogin | None, reason: str) -> str:
    """Return the error message for a registry that denies access to `image` with the credentials `login`."""
    host = get_registry_host(image)
    if login is not None:
        return f"no access to {image}: registry {host} rejects the credentials of {login.source}: {reason}"
    command = f"hivemind registry login {host} -n {namespace}"
    return f"no access to {image}: {reason}; namespace {namespace!r} has no credentials for {host}: `{command}`"
