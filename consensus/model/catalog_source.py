"""The sources of the app template catalogue: git repositories and uploaded folders."""

import hashlib

from msgspec import Struct

from consensus.model.namespace import Name

TEMPLATE_SECRET = "hivemind.template"
"""The name of the secret that records which template a stack was installed from."""


class CatalogSource(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A git repository or folder of templates, with its contents as last read.

    Attributes:
        url: the URL of the git repository; "" for a folder that a client uploaded.
        branch: the branch to read; "" for the repository's default.
        repository_secret: the secret with the repository's credentials; "" if it needs none.
        files: the compressed templates. Empty for a public collection that was removed.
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
        """Whether nodes can fetch the template logos without credentials. If not, the logos are stored in `files`."""
        return bool(self.url) and not self.repository_secret

    @property
    def logo_url_token(self) -> str:
        """The unguessable part of the logos' URL paths. It changes whenever the source is read again."""
        return hashlib.sha256(f"{self.commit} {self.read_at_s!r}".encode() + self.files[:4096]).hexdigest()[:32]
