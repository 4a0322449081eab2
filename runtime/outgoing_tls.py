"""What the daemon trusts when it connects to the servers that users name."""

from __future__ import annotations

import hashlib
import os
import ssl
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import NamedTuple

from consensus import durable
from consensus.model.tls_settings import TRUSTED_CA


class PrivateCas(NamedTuple):
    """`read` returns the setting `tls.trusted_ca`. `folder` takes the file for other programs."""

    read: Callable[[], str]
    folder: Path


PRIVATE_CAS: ContextVar[PrivateCas | None] = ContextVar("private_cas", default=None)
"""A node sets it before it starts its parts, whose tasks and threads inherit it."""


def _read_private() -> str:
    return "" if (private := PRIVATE_CAS.get()) is None else private.read()


def make_client_context() -> ssl.SSLContext:
    """Return a context that trusts the machine's authorities, or those of SSL_CERT_FILE, and the cluster's private CAs.

    It takes 20 ms of CPU. From Python 3.13 on, the default is strict, and refuses a CA from a plain
    `openssl req -x509`, which git and curl accept. All nodes must judge a server alike, whatever their Python is.
    """
    context = ssl.create_default_context()
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    if private := _read_private():
        context.load_verify_locations(cadata=private)
    return context


def check_private_cas(pem: str) -> None:
    """Raise ValueError unless `pem` has only certificates. Anything else would break every connection, or leak."""
    if "PRIVATE KEY" in pem:
        raise ValueError(f"{TRUSTED_CA}: expected only certificates, got a private key, which viewers could read")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
    except (ssl.SSLError, TypeError, ValueError):
        expected = "expected the text of certificates in PEM, which begins with -----BEGIN CERTIFICATE-----"
        raise ValueError(f"{TRUSTED_CA}: {expected}") from None


def find_git_ca() -> str | None:
    """Return the file of the CA that git trusts, and with it all other requests to git servers."""
    return os.environ.get("GIT_SSL_CAINFO")


def provide_ca_file(usual: str | None) -> str | None:
    """Return the file of authorities for a program that takes only one: `usual`, with the cluster's private CAs.

    `usual` is what the program would take; None for the machine's own. Raises OSError.
    """
    settings, private = PRIVATE_CAS.get(), _read_private()
    if settings is None or not private:
        return usual
    public = usual or ssl.get_default_verify_paths().cafile or _find_system_bundle()
    content = (Path(public).read_bytes() if public else b"") + f"\n{private}\n".encode()
    # A name of its own for each content, because a program may be reading an earlier one.
    file = settings.folder / f"{hashlib.sha256(content).hexdigest()[:16]}.pem"
    if not file.exists():
        settings.folder.mkdir(exist_ok=True)
        durable.write(file, content)
    return str(file)


def _find_system_bundle() -> str | None:
    """Return the bundle of Debian's or Fedora's family, which a Python from elsewhere does not know."""
    return next(
        filter(os.path.exists, ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")), None
    )
