"""Keeps the secrets and SSH keys of a build from the log, and its results from other namespaces. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from runtime.engine.image_build import BuildCredentials

_SHORTEST_HIDDEN = 4
_RESERVED_DOMAIN = ".hivemind-build.invalid"


class LogMask:
    """Hides each line of the secrets and of `others`. Very short ones stay, as in the logs of pipelines."""

    def __init__(self, credentials: BuildCredentials, others: Sequence[str] = ()) -> None:
        texts = (*(value.decode(errors="replace") for value in credentials.secrets.values()), *others)
        lines = {line.strip() for text in texts for line in text.splitlines()}
        # The longest first, since one may be part of another.
        self._hidden = sorted((line for line in lines if len(line) >= _SHORTEST_HIDDEN), key=len, reverse=True)

    def apply(self, text: str) -> str:
        for value in self._hidden:
            text = text.replace(value, "***")
        return text


def scope_hosts(extra_hosts: Sequence[str], namespace: str, credentials: BuildCredentials) -> list[str]:
    """Return `extra_hosts`, with a name that only builds of `namespace` can have if there are credentials.

    BuildKit's cache keys omit the values of secrets. So the same Dockerfile in another namespace, such as the preview
    of a fork, would get the layers that were made with them. Host names are in the keys of all RUN steps, and in no
    layer.
    """
    hosts = [entry for entry in extra_hosts if _RESERVED_DOMAIN not in entry.lower()]
    if credentials.secrets or credentials.ssh_keys:
        hosts.append(f"{hashlib.sha256(namespace.encode()).hexdigest()[:32]}{_RESERVED_DOMAIN}:127.0.0.1")
    return hosts
