"""The certificate authorities that the daemon trusts when it connects to user-specified servers."""

import hashlib
import os
import ssl
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import NamedTuple

from consensus import atomic_files
from consensus.model.trusted_ca_settings import TRUSTED_CA


class PrivateCas(NamedTuple):
    """The source of the cluster's private CAs.

    `read` returns the setting `tls.trusted_ca`. `folder` is where CA bundles for external programs are written.
    """

    read: Callable[[], str]
    folder: Path


PRIVATE_CAS: ContextVar[PrivateCas | None] = ContextVar("private_cas", default=None)
"""A node sets this before it starts its components, whose tasks and threads inherit it."""


def _read_private_cas() -> str:
    return "" if (private := PRIVATE_CAS.get()) is None else private.read()


def make_client_context() -> ssl.SSLContext:
    """Return a TLS context that trusts the system's CAs (or SSL_CERT_FILE) and the cluster's private CAs.

    This takes 20 ms of CPU. Strict verification is turned off: it rejects a CA made with a plain
    `openssl req -x509`, which git and curl accept.
    """
    context = ssl.create_default_context()
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    if private := _read_private_cas():
        context.load_verify_locations(cadata=private)
    return context


def validate_private_ca_pem(pem: str) -> None:
    """Raise ValueError unless `pem` contains only certificates.

    Invalid content would break every connection, and a private key would be exposed to viewers.
    """
    if "PRIVATE KEY" in pem:
        raise ValueError(f"{TRUSTED_CA}: expected only certificates, got a private key, which viewers could read")
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=pem)
    except ssl.SSLError, TypeError, ValueError:
        expected = "expected the text of certificates in PEM, which begins with -----BEGIN CERTIFICATE-----"
        raise ValueError(f"{TRUSTED_CA}: {expected}") from None


def find_git_ca_file() -> str | None:
    """Return the path of the CA file that git trusts, which all other requests to git servers use too."""
    return os.environ.get("GIT_SSL_CAINFO")


def provide_combined_ca_bundle(usual: str | None) -> str | None:
    """Return the path of a CA bundle that combines `usual` with the cluster's private CAs.

    This is for programs that accept only one CA file. `usual` is the file that the program would otherwise use, or None
    for the system's. Raises OSError.
    """
    settings, private = PRIVATE_CAS.get(), _read_private_cas()
    if settings is None or not private:
        return usual
    public = usual or ssl.get_default_verify_paths().cafile or _find_system_bundle()
    content = (Path(public).read_bytes() if public else b"") + f"\n{private}\n".encode()
    # Name the file after its content, because a program may still be reading an earlier one.
    file = settings.folder / f"{hashlib.sha256(content).hexdigest()[:16]}.pem"
    if not file.exists():
        settings.folder.mkdir(exist_ok=True)
        atomic_files.write(file, content)
    return str(file)


def _find_system_bundle() -> str | None:
    """Return the CA bundle of Debian or Fedora systems, which a separately installed Python may not know about."""
    return next(
        filter(os.path.exists, ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")), None
    )
