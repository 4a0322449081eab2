"""Request and response types for adoption, in which a stack takes over a running docker compose project.

They are separate from the planning code so that an idle daemon need not import it.
"""

from msgspec import Struct


class AdoptionRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Options for a deploy that adopts a running docker compose project. Paths are relative to `directory`.

    Attributes:
        allow_disconnect: whether to proceed even if containers lose connections. Data loss is never accepted.
        directory: the client's project directory. It distinguishes projects with the same name.
        files, env_files: the compose files and the env files that the client has read.
        built_images: the images that the client builds for this deploy, which replace the running ones.
        folders: maps a volume's name to the project folder that the volume stands for.
    """

    allow_disconnect: bool = False
    directory: str = ""
    files: list[str] = []
    env_files: list[str] = []
    built_images: list[str] = []
    folders: dict[str, str] = {}


class AdoptionInputs(Struct, frozen=True, kw_only=True):
    """Information that a client needs before it reads the mounted files of a project to adopt.

    Attributes:
        node_id: the node that runs the project; null if the stack already has services, in which case nothing is
            adopted.
        shared_paths: the mounted paths that other containers also use, relative to the project's directory. Each needs
            its own volume, whose data the adoption uses in place.
        images: the image of each service's existing container, so that the client need not build it.
    """

    node_id: str | None = None
    shared_paths: list[str] = []
    images: dict[str, str] = {}


class AdoptionCopy(Struct, frozen=True, kw_only=True):
    """A volume of the stack, and a description of the data that is copied into it."""

    volume: str
    source: str


class AdoptionPlan(Struct, frozen=True, kw_only=True):
    """The plan by which a deploy takes over a running docker compose project.

    Attributes:
        project: the name of the compose project.
        containers: the names of the containers that the deploy stops, and disables from starting at boot.
        host_paths: the host paths that the stack mounts. They are not copied, so the project and the stack share them.
        in_place: the volumes that refer to such host paths, because other containers also use those folders.
    """

    node_id: str
    project: str = ""
    containers: list[str]
    copies: list[AdoptionCopy]
    host_paths: list[str]
    in_place: list[str] = []
