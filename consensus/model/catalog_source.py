"""Collections of templates for the catalogue."""

from __future__ import annotations

import hashlib

from msgspec import Struct

from consensus.model.namespace import Name

TEMPLATE_SECRET = "hivemind.template"
"""The secret in which a stack remembers the template that it was installed from."""


class CatalogSource(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A repository or a folder of templates, as it was when it was last read.

    Attributes:
        url: of the git repository; "" for a folder that a client has sent.
        branch: "" for the repository's default.
        repository_secret: the secret with the repository's login; "" if it needs none.
        files: the texts of the templates, compressed. Empty in a public collection that was removed.
    """

    name: Name
    url: str = ""
    branch: str = ""
    repository_secret: str = ""
    commit: str = ""
    licence: str = ""
    read_at_s: float = 0.0
    files: bytes = b""

    @property
    def is_public_repository(self) -> bool:
        """Whether each node can fetch the logos without a login. Otherwise they are among `files`."""
        return bool(self.url) and not self.repository_secret

    @property
    def logo_key(self) -> str:
        """The part of the logos' paths that outsiders cannot guess. It changes whenever the source is read."""
        return hashlib.sha256(f"{self.commit} {self.read_at_s!r}".encode() + self.files[:4096]).hexdigest()[:32]
