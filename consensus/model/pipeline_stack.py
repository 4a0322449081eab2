"""A stack as the target of a pipeline, which then has the stack's name and lives in its namespace."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.container import env_problems
from consensus.model.namespace import Name
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_step import inner_path_problems, variable_problems
from consensus.model.preview import PreviewSettings

StackFormat = Literal["auto", "compose", "kubernetes", "helm", "dockerfile"]
_File = Annotated[str, Meta(min_length=1, max_length=1024)]
_Profile = Annotated[str, Meta(min_length=1, max_length=255)]


class PipelineStack(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Which files of the repository describe the stack, and the variables that they get.

    Attributes:
        path: the folder in the repository; by default its root. Pushes that change nothing in it are ignored, unless
            `trigger_config` has paths or tags.
        files: compose files, manifests or a chart's files of values, relative to `path`; by default the usual ones.
        profiles: of a compose project.
        format: `auto` detects it, and keeps it once a deploy has worked. `dockerfile` builds the folder with its own or
            a generated Dockerfile.
        variables: for the files. They win over those of `variables_secret`.
        variables_secret: the name of a secret with variables in the form of a ``.env`` file.
        secret_variables: variables with the values of secrets, each with the name of its secret.
        previews: with them, each pull request gets a copy of the stack.
        poll_until_webhook: whether to poll every minute while the stack has no webhook and no `poll_interval`.
    """

    path: Annotated[str, Meta(max_length=1024)] = ""
    files: Annotated[list[_File], Meta(max_length=100)] = field(default_factory=list)
    profiles: Annotated[list[_Profile], Meta(max_length=100)] = field(default_factory=list)
    format: StackFormat = "auto"
    variables: dict[str, str] = field(default_factory=dict)
    variables_secret: Name | None = None
    secret_variables: dict[str, Name] = field(default_factory=dict)
    previews: PreviewSettings | None = None
    poll_until_webhook: bool = False

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the errors that the types cannot catch, as pairs of field path and message."""
        yield from inner_path_problems("path", self.path)
        if not self.path.isprintable():
            yield "path", f"expected a path without control characters, got {self.path!r}"
        for i, name in enumerate(self.files):
            if not name.isprintable() or name.startswith("/") or self.locate(name).split("/")[0] == "..":
                yield f"files[{i}]", f"expected a path in the repository, got {name!r}"
        for i, profile in enumerate(self.profiles):
            if not profile.isprintable():
                yield f"profiles[{i}]", f"expected the name of a profile, got {profile!r}"
        if self.profiles and self.format not in ("auto", "compose"):
            yield "profiles", f"expected none with the format {self.format}: only compose files have profiles"
        if self.files and self.format == "dockerfile":
            yield "files", "expected none with the format dockerfile, which builds the folder"
        yield from env_problems("variables", self.variables)
        yield from variable_problems("secret_variables", self.secret_variables)
        for name in sorted(self.variables.keys() & self.secret_variables.keys()):
            yield f"secret_variables.{name}", "is set by variables, too"
        if self.previews is not None:
            yield from ((f"previews.{name}", text) for name, text in self._list_preview_problems(self.previews))

    def _list_preview_problems(self, previews: PreviewSettings) -> Iterator[tuple[str, str]]:
        yield from previews.problems()
        own = PipelineStack(path=self.path, files=previews.files, profiles=previews.profiles, format=self.format)
        yield from ((name, text) for name, text in own.problems() if name != "path")

    def locate(self, name: str) -> str:
        """Return the path in the repository of the file `name`, which is relative to the folder."""
        return posixpath.normpath(posixpath.join(self.path, name))

    @property
    def patterns(self) -> list[str]:
        """The patterns for the folder and for `files`; empty if the folder is the whole repository."""
        folder = self.locate(".")
        if folder == ".":
            return []
        outside = [path for path in map(self.locate, self.files) if not f"{path}/".startswith(f"{folder}/")]
        return [escape_path(path) for path in (folder, *outside)]

    @property
    def secrets(self) -> dict[str, str]:
        """The names of the secrets that it uses, by the path of their field."""
        used = {f"secret_variables.{name}": secret for name, secret in self.secret_variables.items()}
        if self.previews is not None and self.previews.variables_secret is not None:
            used["previews.variables_secret"] = self.previews.variables_secret
        return used if self.variables_secret is None else {"variables_secret": self.variables_secret, **used}


class IgnoredFile(Struct, frozen=True, kw_only=True):
    """A file of the repository that pushes ignore, because the stack has another build method.

    Attributes:
        format: the method that would use the file.
    """

    name: str
    format: Literal["compose", "kubernetes", "helm"]

    def describe(self, stack: str) -> str:
        return (
            f"{self.name} is ignored, because a push does not change the build method;"
            f" `hivemind stack deploy {stack} --type {self.format}` uses it"
        )


def escape_path(path: str) -> str:
    """Return the pattern that matches `path`, and what is in it. Patterns lose spaces at their ends."""
    return re.sub(r"[*?\[\\!#]", r"\\\g<0>", path).replace(" ", "[ ]")


Fingerprints = dict[str, dict[str, str]]
"""By object, such as ``app/web``: a short hash of each field that it sets."""


class DeployedCommit(Struct, frozen=True, kw_only=True):
    """What the last successful run of a stack's pipeline has left. The stack drifts when it differs from `objects`."""

    commit: Commit
    is_rollback: bool = False
    at_s: float
    objects: Fingerprints
