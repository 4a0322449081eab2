"""What the daemon trusts when it connects to the servers that users name."""

from __future__ import annotations

import os
import ssl


def make_client_context() -> ssl.SSLContext:
    """Return a context that trusts the machine's authorities, or those of SSL_CERT_FILE. It takes 20 ms of CPU.

    From Python 3.13 on, the default is strict, and refuses a CA from a plain `openssl req -x509`, which git and curl
    accept. All nodes must judge a server alike, whatever their Python is.
    """
    context = ssl.create_default_context()
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def find_git_ca() -> str | None:
    """Return the file of the CA that git trusts, and with it all other requests to git servers."""
    return os.environ.get("GIT_SSL_CAINFO")
