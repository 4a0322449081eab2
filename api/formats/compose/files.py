"""API types that carry a compose file as text, together with the files that it refers to."""

import base64
from collections.abc import Mapping
from itertools import count
from pathlib import PurePath
from typing import Annotated, Any

from msgspec import Meta, Struct, field

from api.interfaces.inspection_types import WebPort
from consensus.model.mounts import Id
from consensus.model.secret_and_config_versions import Encoding


class FileAccess(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The permissions and the owner of a file.

    Attributes:
        mode: an octal number, such as ``0600``.
    """

    mode: Annotated[str, Meta(pattern=r"^0?[0-7]{3}$")]
    uid: Id = 0
    gid: Id = 0


class LocalFile(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A file in the directory of a compose file.

    Attributes:
        encoding: `base64` for binary contents.
        access: the mode and owner. Defaults to ``0644`` (``0755`` if the file is `executable`), owned by root.
    """

    content: str
    encoding: Encoding = "text"
    executable: bool = False
    access: FileAccess | None = None

    def get_access(self) -> FileAccess:
        return self.access or FileAccess(mode="0755" if self.executable else "0644")

    @property
    def data(self) -> bytes:
        """The file's decoded bytes. Raises ValueError if `content` is invalid base64."""
        return base64.b64decode(self.content, validate=True) if self.encoding == "base64" else self.content.encode()


class ComposeFiles(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The unparsed text of a compose file, with the variables and other files needed to read it.

    Attributes:
        variables: the contents of the ``.env`` file in the same directory.
        environment: variables that take precedence over ``.env``, as shell variables do.
        overrides: the names in `files` of compose files that override `file`. Later files override earlier ones.
        files: the files that the compose file refers to, by relative path. The node can read no other files. A path
            with a trailing slash is an empty directory.
    """

    file: str
    variables: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    overrides: list[str] = []
    files: dict[str, LocalFile] = field(default_factory=dict)

    @property
    def main(self) -> str:
        """A file name for the main compose file that does not collide with any name in `files`."""
        return next(name for number in count() if (name := f"compose{number or ''}.yaml") not in self.files)

    @property
    def all(self) -> Mapping[str, LocalFile]:
        """All files, keyed by path. Raises ValueError if a path is not inside the compose file's directory."""
        for path in self.files:
            if PurePath(path).anchor or ".." in PurePath(path).parts or PurePath(path) == PurePath():
                raise ValueError(f"files: expected paths below the folder of the compose file, got {path!r}")
        variables = {".env": LocalFile(content=self.variables)} if self.variables else {}
        return {self.main: LocalFile(content=self.file), **variables, **self.files}


class ComposeAnswer(Struct, frozen=True):
    """A parsed compose project. Pass `compose`, `source` and `variables` to ``PUT /stacks/{stack_name}``.

    Attributes:
        source: the submitted files, except those that contain secrets.
        web_ports: candidate ports to route a domain to, the most likely first. Empty if the file already has domains.
        variables: the stack variables that the file was read with.
    """

    compose: dict[str, Any]
    source: ComposeFiles
    warnings: list[str]
    web_ports: list[WebPort] = []
    variables: dict[str, str] = {}
