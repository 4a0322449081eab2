"""Logins to image registries, and which of them an image needs. Pure, except for the Protocol."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

from msgspec import Struct

from consensus.model.image import repository

_HUB = "docker.io"
_HUB_NAMES = frozenset({"index.docker.io", "registry-1.docker.io", "registry.hub.docker.com", "hub.docker.com"})
_API_PATHS = ("", "v1", "v2")


class RegistryLogin(Struct, frozen=True, kw_only=True):
    """A login to a registry.

    Attributes:
        place: the registry's host, or a part of it, as in ``ghcr.io/team``.
        username: "" if `password` is an identity token (OAuth 2), with which the engine gets its tokens.
        source: where the login is from, for messages: ``secret 'ghcr'``.
    """

    place: str
    username: str
    password: str
    source: str

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [("place", self.place), ("source", self.source)]

    def __repr__(self) -> str:
        # Without the password, in case that an error or a log line contains the login.
        return f"RegistryLogin({self.place!r}, source={self.source!r})"


class RegistryLogins(Protocol):
    """The logins of the cluster's namespaces. They are read for each pull, so a changed login is used at once."""

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        """The login with which apps of `namespace` pull `image`; None if they have none. Raises LoginUnavailable."""
        ...


class NoLogins:
    """Implements `RegistryLogins` where there are none."""

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        return None


def place_of(text: str) -> str:
    """The place in a host or URL as people write it: ``docker.io`` for ``https://index.docker.io/v1/``."""
    host, _, path = text.strip().rpartition("://")[2].rstrip("/").partition("/")
    host = _HUB if host.lower() in _HUB_NAMES else host.lower()
    return host if path in _API_PATHS else f"{host}/{path}"


def api_host(host: str) -> str:
    """The host that serves the registry's API, which for Docker Hub is not the one in the names of images."""
    return "registry-1.docker.io" if place_of(host) == _HUB else host


def is_place(place: str) -> bool:
    """Whether names of images can begin with `place`. Without a dot or a port, it would be a user of Docker Hub."""
    host = place.partition("/")[0]
    return "." in host or ":" in host or host == "localhost"


def usual_username(place: str) -> str:
    """The user name with which a registry takes a token, for secrets without one."""
    host = place.partition("/")[0]
    if host.endswith(".amazonaws.com"):
        return "AWS"
    if host == "gcr.io" or host.endswith((".gcr.io", ".pkg.dev")):
        return "oauth2accesstoken"
    return "token"


def best_place(image: str, places: Iterable[str]) -> str | None:
    """The longest of `places` that contains `image`, which is any name of an image; None if there is none."""
    host, _, path = repository(image).partition("/")
    name = f"{place_of(host)}/{path}"
    return max((place for place in places if f"{name}/".startswith(f"{place}/")), key=len, default=None)


def host_of(image: str) -> str:
    """The host of the image's registry."""
    return repository(image).partition("/")[0]


def refusal(image: str, namespace: str, login: RegistryLogin | None, reason: str) -> str:
    """The message for an image that its registry does not give to `login`."""
    host = host_of(image)
    if login is not None:
        return f"no access to {image}: registry {host} rejects the credentials of {login.source}: {reason}"
    command = f"hivemind registry login {host} -n {namespace}"
    return f"no access to {image}: {reason}; namespace {namespace!r} has no credentials for {host}: `{command}`"
