"""Settings and state of pipelines that deploy a whole stack from a git repository.

Such a pipeline has the same name and namespace as its stack.
"""

import posixpath
import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType, field

from consensus.model.image_and_env_validation import env_problems
from consensus.model.moment import Moment
from consensus.model.namespace import Name
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_step import find_repo_path_problems, variable_problems
from consensus.model.preview import PreviewSettings

StackFormat = Literal["auto", "compose", "kubernetes", "helm", "dockerfile"]
_File = Annotated[str, Meta(min_length=1, max_length=1024)]
_Profile = Annotated[str, Meta(min_length=1, max_length=255)]


class PipelineStack(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The files in the repository that define a stack, and the variables to substitute in them.

    Attributes:
        path: the stack's folder in the repository; by default the root. Pushes that change nothing in the folder are
            ignored, unless `trigger_config` has paths or tags.
        files: compose files, manifests or a chart's values files, relative to `path`; by default the standard file
            names.
        profiles: the Compose profiles to enable.
        format: `auto` detects the format, and keeps it once a deploy has succeeded. `dockerfile` builds the folder with
            its own or a generated Dockerfile.
        variables: variables for the files. They override the variables in `variables_secret`.
        variables_secret: the name of a secret that contains variables in ``.env`` format.
        secret_variables: maps variable names to the secrets that provide their values.
        previews: if set, each pull request gets a copy of the stack.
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
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        yield from find_repo_path_problems("path", self.path)
        if not self.path.isprintable():
            yield "path", f"expected a path without control characters, got {self.path!r}"
        for i, name in enumerate(self.files):
            if not name.isprintable() or name.startswith("/") or self.to_repository_path(name).split("/")[0] == "..":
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

    def to_repository_path(self, name: str) -> str:
        """Convert a path relative to the stack's folder into a path relative to the repository root."""
        return posixpath.normpath(posixpath.join(self.path, name))

    @property
    def trigger_patterns(self) -> list[str]:
        """The trigger path patterns for the stack's folder and `files`. Empty if the folder is the repository root."""
        folder = self.to_repository_path(".")
        if folder == ".":
            return []
        outside = [path for path in map(self.to_repository_path, self.files) if not f"{path}/".startswith(f"{folder}/")]
        return [escape_path_as_pattern(path) for path in (folder, *outside)]

    @property
    def secrets(self) -> dict[str, str]:
        """The names of all secrets that these settings use, keyed by field path."""
        used = {f"secret_variables.{name}": secret for name, secret in self.secret_variables.items()}
        if self.previews is not None and self.previews.variables_secret is not None:
            used["previews.variables_secret"] = self.previews.variables_secret
        return used if self.variables_secret is None else {"variables_secret": self.variables_secret, **used}


class IgnoredFile(Struct, frozen=True, kw_only=True):
    """A file in the repository that is ignored on push, because the stack uses a different build method.

    Attributes:
        format: the build method that would use the file.
    """

    name: str
    format: Literal["compose", "kubernetes", "helm"]

    def describe(self, stack: str) -> str:
        return (
            f"{self.name} is ignored, because a push does not change the build method;"
            f" `hivemind stack deploy {stack} --type {self.format}` uses it"
        )


def escape_path_as_pattern(path: str) -> str:
    """Escape `path` as a pattern that matches the path and everything below it.

    Spaces are escaped too, because patterns are stripped of leading and trailing spaces.
    """
    return re.sub(r"[*?\[\\!#]", r"\\\g<0>", path).replace(" ", "[ ]")


Fingerprints = dict[str, dict[str, str]]
"""Maps each object, such as ``app/web``, to a short hash of each field that it sets."""


class DeployedCommit(Struct, frozen=True, kw_only=True):
    """The commit and object fingerprints from the last successful run of a stack's pipeline.

    The stack has drifted if it differs from `objects`.

    Attributes:
        index: see `Moment`. It is unset instead of 0, because this struct stores its defaults.
    """

    commit: Commit
    is_rollback: bool = False
    at_s: float
    objects: Fingerprints
    index: int | UnsetType = UNSET

    @property
    def moment(self) -> Moment:
        return Moment(self.at_s, self.index or 0)
