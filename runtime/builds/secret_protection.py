"""Protects a build's secrets and SSH keys: masks them in the log, and isolates the build cache by namespace."""

import hashlib
from collections.abc import Sequence

from runtime.engine.image_build import BuildCredentials

_MIN_MASKED_LENGTH = 4
_RESERVED_DOMAIN = ".hivemind-build.invalid"


class BuildSecretMask:
    """Replaces each line of the build secrets with ``***`` in log text. `others` are additional secret values to mask.

    Very short lines are not masked, as in pipeline logs.
    """

    def __init__(self, credentials: BuildCredentials, others: Sequence[str] = ()) -> None:
        texts = (*(value.decode(errors="replace") for value in credentials.secrets.values()), *others)
        lines = {line.strip() for text in texts for line in text.splitlines()}
        # Replace the longest first, since one may be part of another.
        self._hidden = sorted((line for line in lines if len(line) >= _MIN_MASKED_LENGTH), key=len, reverse=True)

    def mask_secrets(self, text: str) -> str:
        for value in self._hidden:
            text = text.replace(value, "***")
        return text


def add_cache_isolation_host(extra_hosts: Sequence[str], namespace: str, credentials: BuildCredentials) -> list[str]:
    """Return `extra_hosts`, plus a host name that is unique to `namespace` if the build has credentials.

    BuildKit's cache keys omit the values of secrets. The same Dockerfile in another namespace, such as a fork's
    preview, would therefore get the layers that were made with them. Extra host names are part of the cache keys of all
    RUN steps, but do not end up in any layer.
    """
    hosts = [entry for entry in extra_hosts if _RESERVED_DOMAIN not in entry.lower()]
    if credentials.secrets or credentials.ssh_keys:
        hosts.append(f"{hashlib.sha256(namespace.encode()).hexdigest()[:32]}{_RESERVED_DOMAIN}:127.0.0.1")
    return hosts
