"""Find out whether an image gets the project's ``.env`` or ``.git``, because its Dockerfile copies everything."""

import os
import posixpath
import re

from msgspec import Struct

from api.formats.detection.recipe import KEEPS_ENV_FILE
from consensus.model.mount_source import find_relative_path
from hivemind.deploying.build_context import BuildContext
from runtime.builds.dockerfile_parser import list_instructions

_PRIVATE_NAMES = (".env", ".git")


class _Stage(Struct):
    """A stage's working directory, and its directories that hold the whole context."""

    directory: str = "/"
    copies: frozenset[str] = frozenset()


def list_private_files_in_image(context: BuildContext, target: str = "") -> list[str]:
    """Return the private files that the stage `target`, by default the last one, would have. Raises OSError."""
    names = [name for name in _PRIVATE_NAMES if os.path.lexists(context.folder / name)]
    dockerfile = context.read_dockerfile()
    names = [
        name
        for name in names
        if not (context.ignored.ignores(name) or (name == ".env" and KEEPS_ENV_FILE in dockerfile))
    ]
    return names if names and _has_whole_context(dockerfile, target.lower()) else []


def _has_whole_context(dockerfile: str, target: str) -> bool:
    stages: dict[str, _Stage] = {}
    stage, count = _Stage(), 0
    for instruction, rest in list_instructions(dockerfile):
        words = re.sub(r'[\[\]",]', " ", rest).split()
        origin = next((word.removeprefix("--from=").lower() for word in words if word.startswith("--from=")), None)
        if not (words := [word for word in words if not word.startswith("--")]):
            continue
        if instruction == "FROM":
            base = stages.get(words[0].lower(), _Stage())
            stage = _Stage(base.directory, base.copies)
            stages |= dict.fromkeys((str(count), *map(str.lower, words[2:3])), stage)
            count += 1
        elif instruction == "WORKDIR":
            stage.directory = posixpath.join(stage.directory, words[0])
        elif instruction in ("COPY", "ADD"):
            held = frozenset("/") if origin is None else stages.get(origin, _Stage()).copies
            sources = {posixpath.normpath(posixpath.join("/", word.removesuffix("*"))) for word in words[:-1]}
            inner = (find_relative_path(copy, source) for copy in held for source in sources)
            destination = posixpath.join(stage.directory, words[-1])
            stage.copies |= {
                posixpath.normpath(posixpath.join(destination, each)) for each in inner if each is not None
            }
            stage.copies = frozenset(sorted(stage.copies)[:100])
    return bool(stages.get(target, stage).copies)
