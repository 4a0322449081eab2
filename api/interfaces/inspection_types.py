"""Request and result types for project inspection, which predicts how a folder would be deployed.

They are separate so that the daemon can import them without the detection code.
"""

from typing import Literal

from msgspec import Struct

from consensus.model.build_settings import BaseImages
from consensus.model.pipeline_stack import StackFormat
from consensus.model.stack_build_settings import StackBuild


class WebPort(Struct, frozen=True):
    """A container port that may serve HTTP."""

    service: str
    port: int


class ProjectDescription(Struct, frozen=True, kw_only=True):
    """The result of inspecting a project folder: how it would be built and deployed.

    Attributes:
        method: the deploy method; null if unknown. `dockerfile` uses the project's own Dockerfile. `static`, `node`,
            `python`, `php` and `hugo` use a generated one.
        summary: a human-readable description of the method, such as ``Node 24 with pnpm``.
        problem: why a deploy would fail; empty if no problem is known.
        dockerfile, dockerignore: the generated files; empty for methods that generate none.
        web_ports: candidate ports to route a domain to, the most likely first. Empty if the files already have domains.
        missing_variables: unset variables that the files use or ``.env.example`` lists, the database URLs that the
            code reads, and other variables that it reads without a default.
        folders: subfolders that look like projects.
        effective_build: the method, commands and output folder of a generated build, whether detected or configured.
        application: a summary of the folder's application if the chosen format leaves it out. The `dockerfile` format
            would deploy it.
        env_file_variables: the variable names in the ``.env`` of a project that has no compose file.
    """

    method: Literal["compose", "helm", "kubernetes", "dockerfile", "static", "node", "python", "php", "hugo"] | None = (
        None
    )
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
    """The arguments for running `describe_checkout` in a child process, and that process's resource limits."""

    checkout: str
    path: str
    format: StackFormat
    images: BaseImages
    variables: dict[str, str]
    stack: str = ""
    build: StackBuild = StackBuild()
    cpu_s: int = 20
    memory_bytes: int = 1024**3

    def format_limit_exceeded_message(self) -> str:
        return (
            f"the project's files are too large to inspect within {self.cpu_s} s of CPU time and"
            f" {self.memory_bytes >> 20} MiB of memory; `hivemind stack deploy --repository` needs no inspection"
        )
