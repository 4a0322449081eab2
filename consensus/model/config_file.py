"""Config files: text or bytes that containers read as files or variables. They are stored unencrypted."""

from msgspec import Struct

from consensus.model.ownership import AuthorRights
from consensus.model.secret_and_config_versions import SecretOrConfigMetadata


class ConfigFile(SecretOrConfigMetadata, frozen=True, kw_only=True, omit_defaults=True):
    """A config file without its contents."""


class ConfigVersion(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A version of a config file.

    `id` combines the file's key and the version number. `author_rights` is the permission level of the user who wrote
    the version; see `SecretVersion`.
    """

    id: str
    number: int
    created_at_s: float
    created_by: str
    content: bytes
    author_rights: AuthorRights | None = None
