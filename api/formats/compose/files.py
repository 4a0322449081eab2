"""A compose file as text, with the files beside it."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from itertools import count
from pathlib import PurePath
from typing import Annotated, Any

from msgspec import Meta, Struct, field

from api.formats.compose.web_ports import WebPort
from consensus.model.mounts import Id
from consensus.model.versions import Encoding


class FileAccess(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The permissions and the owner of a file.

    Attributes:
        mode: an octal number, such as ``0600``.
    """

    mode: Annotated[str, Meta(pattern=r"^0?[0-7]{3}$")]
    uid: Id = 0
    gid: Id = 0


class LocalFile(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A file beside a compose file.

    Attributes:
        encoding: `base64` for contents that are not text.
        access: by default ``0644``, or ``0755`` if the file is `executable`, and root.
    """

    content: str
    encoding: Encoding = "text"
    executable: bool = False
    access: FileAccess | None = None

    def get_access(self) -> FileAccess:
        return self.access or FileAccess(mode="0755" if self.executable else "0644")

    @property
    def data(self) -> bytes:
        """Raises ValueError if that is no base64."""
        return base64.b64decode(self.content, validate=True) if self.encoding == "base64" else self.content.encode()


class ComposeFiles(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A compose file as it is written.

    Attributes:
        variables: the contents of the file ``.env`` beside it.
        environment: variables that take precedence over those, as the ones of a shell.
        overrides: the names in `files` of compose files that override `file`, each those before it.
        files: the files that it names, by their paths relative to it. The node has no others. A path with a final
            slash is an empty directory.
    """

    file: str
    variables: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    overrides: list[str] = []
    files: dict[str, LocalFile] = field(default_factory=dict)

    @property
    def main(self) -> str:
        """The name of `file` among the others."""
        return next(name for number in count() if (name := f"compose{number or ''}.yaml") not in self.files)

    @property
    def all(self) -> Mapping[str, LocalFile]:
        """All files by their paths. Raises ValueError if one is not below the folder of the compose file."""
        for path in self.files:
            if PurePath(path).anchor or ".." in PurePath(path).parts or PurePath(path) == PurePath():
                raise ValueError(f"files: expected paths below the folder of the compose file, got {path!r}")
        variables = {".env": LocalFile(content=self.variables)} if self.variables else {}
        return {self.main: LocalFile(content=self.file), **variables, **self.files}


class ComposeAnswer(Struct, frozen=True):
    """The project in a compose file. `compose`, `source` and `variables` are those of ``PUT /stacks/{stack_name}``.

    Attributes:
        source: the files without those of secrets.
        web_ports: where a domain could lead, the likeliest first. Empty if the file has domains.
        variables: the stack variables that the file was read with.
    """

    compose: dict[str, Any]
    source: ComposeFiles
    warnings: list[str]
    web_ports: list[WebPort] = []
    variables: dict[str, str] = {}
