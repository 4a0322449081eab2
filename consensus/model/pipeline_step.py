"""Pipeline steps: the commands that a pipeline runs in containers."""

import posixpath
from collections.abc import Iterator, Sequence
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.image_and_env_validation import image_problems
from consensus.model.mounts import SECRETS_FOLDER
from consensus.model.namespace import Name
from consensus.model.pipeline_run import CLONE, DEPLOY, IMAGE
from consensus.model.sizes_and_durations import Duration, duration_problems

STEP_TIMEOUT = "1h"
Command = Annotated[str, Meta(max_length=65_536)]


class StepSecret(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A secret provided to a step as a file or, with `env`, as a variable. Logs mask it as ``***``.

    Attributes:
        name: the secret's name in the pipeline's namespace. The newest version is used.
        env: the variable that gets the value.
        target: the path of the file; by default ``/run/secrets/NAME``.
    """

    name: Name
    env: Annotated[str, Meta(min_length=1, max_length=512)] | None = None
    target: Annotated[str, Meta(min_length=1, max_length=4096)] | None = None

    @property
    def path(self) -> str:
        return self.target or SECRETS_FOLDER + self.name

    def problems(self) -> Iterator[tuple[str, str]]:
        if self.env is not None and self.target is not None:
            yield "target", "expected none with env: a variable has no file"
        if self.env is not None and ("=" in self.env or "\0" in self.env):
            yield "env", f"expected a variable name without '=', got {self.env!r}"
        if not self.path.startswith("/") or posixpath.normpath(self.path) != self.path or "\0" in self.path:
            yield "target", f"expected the absolute path of a file, without . and .., got {self.target!r}"


class PipelineStep(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A pipeline step: a command that runs in the repository checkout, which all steps share.

    Attributes:
        name: shown in the log and the list of steps.
        image: the image to run in; by default `docker_image` of `build_config`.
        command: the command, run by the image's shell.
        env: environment variables for this step, in addition to `build_args`.
        secrets: secrets to provide as files or variables.
        timeout: the time after which the step fails.
        reports_path: a JUnit report, or a directory with reports. Failed test cases fail the step.
    """

    name: Name
    image: Annotated[str, Meta(max_length=512)] = ""
    command: Annotated[str, Meta(min_length=1, max_length=65_536)]
    env: dict[str, str] = field(default_factory=dict)
    secrets: list[StepSecret] = field(default_factory=list)
    timeout: Duration = STEP_TIMEOUT
    reports_path: Annotated[str, Meta(max_length=1024)] = ""

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        if self.name in (CLONE, IMAGE, DEPLOY):
            yield "name", f"expected another name: each run has a step {self.name!r} of its own"
        if self.image:
            yield from image_problems("image", self.image)
        yield from variable_problems("env", self.env)
        yield from duration_problems(self, ("timeout",), positive=("timeout",))
        yield from find_repo_path_problems("reports_path", self.reports_path)
        taken = dict.fromkeys(self.env, "env")
        for i, secret in enumerate(self.secrets):
            where = f"secrets[{i}]"
            yield from ((f"{where}.{name}", text) for name, text in secret.problems())
            place = secret.env or secret.path
            if place in taken:
                yield f"{where}.{'env' if secret.env else 'target'}", f"{place} is set by {taken[place]}, too"
            taken[place] = where


def step_problems(steps: Sequence[PipelineStep], image: str) -> Iterator[tuple[str, str]]:
    """Yield (field path, message) for each error in a pipeline's steps. `image` is the default image."""
    names: set[str] = set()
    for i, step in enumerate(steps):
        yield from ((f"steps[{i}].{name}", text) for name, text in step.problems())
        if step.name in names:
            yield f"steps[{i}].name", f"another step is called {step.name!r}, too"
        names.add(step.name)
        if not step.image and not image:
            yield f"steps[{i}].image", "required without build_config.docker_image: the command runs in it"


def variable_problems(where: str, variables: dict[str, str]) -> Iterator[tuple[str, str]]:
    for name, value in variables.items():
        if not name or "=" in name or "\0" in name or "\0" in value:
            yield where, f"expected names of variables, got {name!r}"


def find_repo_path_problems(where: str, path: str) -> Iterator[tuple[str, str]]:
    if path.startswith("/") or ".." in path.split("/") or "\0" in path:
        yield where, f"expected a path in the repository, got {path!r}"
