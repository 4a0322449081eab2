"""Pipeline cache settings: directories that persist between runs."""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.mounts import AbsolutePath, normalize_path
from consensus.model.sizes_and_durations import Memory, catch_parse_problems, memory_bytes

_RESERVED_PATHS = ("/workspace", "/dev", "/proc", "/sys", "/run/secrets")


class PipelineCache(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Directories that persist between pipeline runs, such as the downloads of package managers.

    Each node has its own cache, so a run finds the files only if it runs on the same node.

    Attributes:
        paths: directories in the containers of all steps, such as ``/root/.npm``.
        size: the total size limit. If a run exceeds it, all the directories are emptied afterwards.
    """

    paths: Annotated[list[AbsolutePath], Meta(max_length=20)] = field(default_factory=list)
    size: Memory = "10g"

    def problems(self) -> Iterator[tuple[str, str]]:
        taken: set[str] = set()
        for i, path in enumerate(self.paths):
            if normalize_path(path) != path or ".." in path.split("/") or "\0" in path or path == "/":
                yield f"paths[{i}]", f"expected the path of a directory, without `..` and `/` at its end, got {path!r}"
            elif any(
                f"{path}/".startswith(f"{other}/") or f"{other}/".startswith(f"{path}/") for other in _RESERVED_PATHS
            ):
                yield f"paths[{i}]", f"expected another directory: {path} has a purpose of its own"
            elif path in taken:
                yield f"paths[{i}]", f"{path} is named twice"
            taken.add(path)
        yield from catch_parse_problems("size", memory_bytes, self.size)
