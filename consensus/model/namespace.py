"""Namespaces group objects, and permissions can be granted per namespace.

Each app, job, volume, service and backup schedule is in one namespace, and so are the containers, runs and deployments
that belong to them. A namespace exists while it contains an object. Names are unique within it.

``shop/web`` refers to `web` in namespace `shop`; `consensus.store.name_resolution` resolves a bare name, which has no
namespace prefix.
"""

import re
from typing import Annotated
lazy import hashlib

from msgspec import Meta, Struct

DEFAULT = "default"
NAME_PATTERN = r"^[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$"
_MAX_NAME_LENGTH = 63
Name = Annotated[str, Meta(pattern=NAME_PATTERN, max_length=_MAX_NAME_LENGTH)]
REFERENCE_PATTERN = r"^([a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?/)?[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?$"
Reference = Annotated[str, Meta(pattern=REFERENCE_PATTERN, max_length=127)]
"""A bare name, or a name with its namespace: ``shop/web``."""


class Reach(Struct, frozen=True):
    """The scope of a permission: the namespaces in which a user has `permission`."""

    permission: str
    namespaces: tuple[str, ...]


def qualify_name(namespace: str, name: str) -> str:
    """Return the qualified reference to a name, such as ``shop/web`` for `web` in namespace `shop`."""
    return f"{namespace}/{name}"


def split(reference: str) -> tuple[str | None, str]:
    """Split a reference into (namespace, name). The namespace is None for a bare name."""
    namespace, slash, name = reference.rpartition("/")
    return (namespace, name) if slash else (None, reference)


def strip_namespace(reference: str) -> str:
    """Return the name without its namespace prefix."""
    return reference.rpartition("/")[2]


def make_valid_name(text: str) -> str:
    """Convert arbitrary text to a valid name.

    If the text has to be changed, a hash is appended so that similar texts get different names.
    """
    name = re.sub(r"[^a-z0-9._-]", "-", text.lower()).strip("._-")
    if name == text and len(name) <= _MAX_NAME_LENGTH:
        return name
    digest = hashlib.sha256(text.encode()).hexdigest()[:8]
    return f"{name[: _MAX_NAME_LENGTH - 9].rstrip('._-')}-{digest}".lstrip("-")


def format_for_url(reference: str) -> str:
    """Format a reference as the end of an API URL, such as ``web?namespace=shop``."""
    namespace, name = split(reference)
    return name if namespace is None else f"{name}?namespace={namespace}"


def format_for_command(reference: str, namespace: str) -> str:
    """Format a reference as command-line arguments, such as ``web -n shop``.

    The namespace is included even if it is `default`, because the user may have selected another one with
    HIVEMIND_NAMESPACE.
    """
    return f"{strip_namespace(reference)} -n {namespace}"


def domain(reference: str) -> str:
    """Return the DNS name that resolves to a service from any namespace, such as ``web.shop``."""
    namespace, name = split(reference)
    return name if namespace is None else f"{name}.{namespace}"


def flatten_reference(reference: str) -> str:
    """Format a reference without a slash, such as ``web-IN-shop``, for container engines, file names and ids.

    Names contain no capital letters, so different references never collide. A bare name is returned unchanged.
    """
    namespace, name = split(reference)
    return name if namespace is None else f"{name}-IN-{namespace}"
