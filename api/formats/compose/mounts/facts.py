"""What a client reports about the paths that its project mounts, and the homes that it gets in return."""

import hashlib
import posixpath
from typing import Annotated, Literal

from msgspec import Meta, Struct

from consensus.model.mount_source import (
    MAX_SAMPLES,
    Identifier,
    MountSource,
    PathText,
    Place,
    Samples,
    SourceOrigin,
    SourcePath,
    find_relative_path,
    join_sub_paths,
    list_parents,
)
from consensus.model.namespace import Name

MOUNTS_KEY = "x-hivemind-mounts"
"""The key of a parsed project that lists its bind mounts with their homes. Clients before 0.9.0 omit it."""
MAX_MOUNTS, MAX_SIBLINGS = 10_000, 500
AbsolutePath = Annotated[str, Meta(pattern="^/", max_length=4096)]
MountedPath = Annotated[str, Meta(pattern="^[./]", max_length=4096)]


class SourceHome(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The volume, and the path within it, that holds a source's data.

    Attributes:
        on_all_nodes: whether the volume is of type `folder`, which every node can mount.
        host_path, node_id: set if the deploy creates the volume as a folder of a node, which others use, too.
    """

    volume: Name
    sub_path: PathText = ""
    on_all_nodes: bool = False
    host_path: PathText = ""
    node_id: str = ""

    @property
    def address(self) -> str:
        """The volume and the path in it as one path, for comparisons and messages."""
        return join_sub_paths(self.volume, self.sub_path)


class ProjectMount(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A bind mount of a compose project.

    Attributes:
        source: a path relative to the project's folder, such as ``./data``, or an absolute path on the nodes.
        home: null until the mount is resolved, and for config files and host paths.
    """

    service: str
    target: str
    source: MountedPath
    read_only: bool = False
    home: SourceHome | None = None


class SourceFacts(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The facts about a mounted path on the client's machine.

    Attributes:
        fits: whether it has files, and they are few and small enough to become config files.
        has_files: whether it is a file, or a folder that is not empty.
        looks_like_data: whether it is a file in which an application seems to store data.
        is_shared: in an adoption, whether other containers use it, too.
        link: the deepest symbolic link on the way to it, as a source.
        samples: digests of its first files.
        first_files: the paths of those files in it, each with its SHA-256, or "" if it is large.
        modified_at_s: when the newest of those files was modified.
    """

    kind: Literal["file", "folder", "missing"] = "missing"
    fits: bool = False
    has_files: bool = False
    looks_like_data: bool = False
    is_shared: bool = False
    link: PathText = ""
    samples: Samples = ()
    first_files: Annotated[dict[PathText, Identifier], Meta(max_length=MAX_SAMPLES)] = {}
    modified_at_s: float = 0.0


def digest_stack_name(name: str) -> str:
    return hashlib.blake2b(name.encode(), digest_size=4).hexdigest()


class ProjectOrigins(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where a project's files are. All paths are without symbolic links.

    Attributes:
        machine: identifies the client's machine.
        project: the project's folder.
        name: the stack name that the folder's name gives.
        paths: the path of each source.
        identities: for each of these paths and their parents that exists, and for some entries near the top of each,
            its inode and birth time, or "".
        repository: digests that identify the project's place in its git repository, if it is in one.
        siblings: digests of the stack names that the folders beside the project's would give.
    """

    machine: Identifier
    project: AbsolutePath
    name: str = ""
    paths: dict[SourcePath, AbsolutePath] = {}
    identities: dict[AbsolutePath, Identifier] = {}
    repository: Samples = ()
    siblings: Annotated[list[Identifier], Meta(max_length=MAX_SIBLINGS)] = []

    def has_sibling(self, stack: str) -> bool:
        """Return whether a folder with the name of `stack` is beside the project's."""
        return digest_stack_name(stack) in self.siblings

    def describe_place(self, path: str) -> Place:
        nearest, rest = next((each for each in list_parents(path) if each[0] in self.identities), (path, ""))
        return Place(path=path, identity=self.identities.get(nearest, ""), rest=rest)

    def make_origin(self, source: str, stack: str) -> SourceOrigin:
        place, project = self.describe_place(self.paths[source]), self.describe_place(self.project)
        return SourceOrigin(
            machine=self.machine,
            place=place,
            project=project,
            names_stack=stack == self.name,
            repository=self.repository,
        )


class MovedPaths:
    """Finds where paths that were recorded on a client's machine are now, as far as the client's report shows."""

    def __init__(self, origins: ProjectOrigins) -> None:
        self.machine = origins.machine
        self._paths = {identity: path for path, identity in origins.identities.items() if identity}

    def find_by_identity(self, place: Place) -> str | None:
        found = self._paths.get(place.identity)
        return None if found is None else join_sub_paths(found, place.rest)

    def find_source(self, record: MountSource) -> str | None:
        """Return the present path of a recorded source, or None if it was not deployed from this machine."""
        if (origin := record.find_origin(self.machine)) is None:
            return None
        if record.is_former:
            # Whatever is at its old path now is something else.
            return None if origin.place.rest else self.find_by_identity(origin.place)
        project = self.find_by_identity(origin.project)
        inner = find_relative_path(origin.place.path, origin.project.path)
        with_project = None if project is None or inner is None else join_sub_paths(project, inner)
        return self.find_by_identity(origin.place) or with_project or origin.place.path


class ProjectFacts(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The facts from which the cluster resolves a project's bind mounts.

    Attributes:
        folder: the project's folder, to which the sources are relative.
        mounts: the bind mounts of all services.
        sources: the facts about each relative source.
        declared: the keys of the project's named volumes, in lower case.
        can_copy: whether the client can upload files to volumes. If not, the available files become config files.
        adopts: whether the deploy takes over a running compose project.
        origins: null if the files are in a temporary folder, such as the cluster's checkout of a repository.
    """

    folder: AbsolutePath = "/project"
    mounts: Annotated[list[ProjectMount], Meta(max_length=MAX_MOUNTS)]
    sources: dict[SourcePath, SourceFacts] = {}
    declared: list[str] = []
    can_copy: bool = True
    adopts: bool = False
    origins: ProjectOrigins | None = None

    def get_source(self, source: str) -> SourceFacts:
        return self.sources.get(source) or SourceFacts()

    def make_absolute(self, source: str) -> str:
        return posixpath.normpath(posixpath.join(self.folder, source))

    def find_inner_path(self, source: str, outer: str) -> str | None:
        """Return the path of `source` relative to `outer`, or None if its files are not inside `outer`."""
        if source.startswith("/") != outer.startswith("/"):
            return None
        top, link = self.make_absolute(outer), self.get_source(source).link
        if link and find_relative_path(top, self.make_absolute(link)) is None:
            return None
        return find_relative_path(self.make_absolute(source), top)


class ResolvedMounts(Struct, frozen=True):
    """The home of each source that has one. Other relative sources become config files.

    Attributes:
        is_recorded: whether a deploy records the homes. That needs version 0.9.0 on all nodes.
    """

    homes: dict[str, SourceHome]
    is_recorded: bool = True
