"""The input and the result of an inspection. The daemon imports these without the detector."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from api.formats.compose.web_ports import WebPort
from consensus.model.build_settings import BuildSettings
from consensus.model.pipeline_stack import StackFormat
from consensus.model.stack_build import StackBuild


class ProjectDescription(Struct, frozen=True, kw_only=True):
    """What a folder holds.

    Attributes:
        method: `dockerfile` is the project's own. `static`, `node` and `python` have a generated one. Null if unknown.
        summary: the method for people, such as ``Node 24 with pnpm``.
        problem: why a deploy would fail; empty if no reason is known.
        dockerfile, dockerignore: the generated files; empty for other methods.
        web_ports: where a domain could lead, the likeliest first. Empty if the files have domains.
        missing_variables: those without a value that the files use or ``.env.example`` lists, and the database URLs
            that the code reads.
        folders: subfolders that look like projects.
        effective_build: the method, commands and output folder of a generated build, as detected or set.
        application: the summary of an application that the format leaves out, and that `dockerfile` would deploy.
        env_file_variables: the names in the ``.env`` of a project without a compose file.
    """

    method: Literal["compose", "helm", "kubernetes", "dockerfile", "static", "node", "python"] | None = None
    summary: str = ""
    problem: str = ""
    dockerfile: str = ""
    dockerignore: str = ""
    services: list[str] = []
    web_ports: list[WebPort] = []
    missing_variables: list[str] = []
    folders: list[str] = []
    warnings: list[str] = []
    effective_build: StackBuild = StackBuild()
    application: str = ""
    env_file_variables: list[str] = []


class InspectionRequest(Struct, frozen=True, kw_only=True):
    """The arguments of `describe_checkout` for a child process, and the limits of that process."""

    checkout: str
    path: str
    format: StackFormat
    images: BuildSettings
    variables: dict[str, str]
    stack: str = ""
    build: StackBuild = StackBuild()
    cpu_s: int = 20
    memory_bytes: int = 1024**3

    def describe_limits(self) -> str:
        return (
            f"the project's files are too large to inspect within {self.cpu_s} s of CPU time and"
            f" {self.memory_bytes >> 20} MiB of memory; `hivemind stack deploy --repository` needs no inspection"
        )
