"""The requests and responses of an adoption. They are apart from its planning, which an idle daemon does not import."""

from __future__ import annotations

from msgspec import Struct


class AdoptionRequest(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The details of `adopt`. All paths but `directory` are relative to that.

    Attributes:
        allow_disconnect: whether to accept that containers lose connections. A loss of data is never accepted.
        directory: the client's project directory. It tells apart projects with the same name.
        files, env_files: the compose files and the files of variables that the client has read.
        built_images: the images that the client builds for this deploy, which replace the running ones.
        folders: the project's folders, by the volumes that stand for them.
    """

    allow_disconnect: bool = False
    directory: str = ""
    files: list[str] = []
    env_files: list[str] = []
    built_images: list[str] = []
    folders: dict[str, str] = {}


class AdoptionInputs(Struct, frozen=True, kw_only=True):
    """What a client needs before it reads the mounted files of a project to adopt.

    Attributes:
        node_id: the project's node; null if the stack has services, so that nothing is adopted.
        shared_paths: the mounted paths that other containers use, too, relative to the project's directory. Each needs
            a volume of its own, which the adoption leaves in place.
        images: the image of each service's container, so that it need not be built.
    """

    node_id: str | None = None
    shared_paths: list[str] = []
    images: dict[str, str] = {}


class AdoptionCopy(Struct, frozen=True, kw_only=True):
    """A volume of the stack, and in words the data that it gets."""

    volume: str
    source: str


class AdoptionPlan(Struct, frozen=True, kw_only=True):
    """How a deploy takes over a compose project.

    Attributes:
        project: the name of the compose project.
        containers: the names of those that are stopped, and no longer start at boot.
        host_paths: the paths of the node that the stack mounts. They are not copied, so both versions share them.
        in_place: the volumes that stand for such paths, because other containers use these folders, too.
    """

    node_id: str
    project: str = ""
    containers: list[str]
    copies: list[AdoptionCopy]
    host_paths: list[str]
    in_place: list[str] = []
