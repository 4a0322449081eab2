"""Random sequences of edits, their text, and how a failing one is shortened."""

import itertools
import random
from collections.abc import Callable, Iterator

from tests.sim.cluster.edits.projects import HOME, SPELLINGS, Project, Workspace, is_file

Step = tuple[str, ...]
Steps = tuple[Step, ...]

_FOLDERS = (
    "./data",
    "./data",
    "./data/db",
    "./data/db/wal",
    "./data/files",
    "./config",
    "./data/app.db",
    "./app.db",
    ".",
)
_SHARED = ("../shared", "../shared", "../shared/films")
_HOST_PATHS = ("/media", "/media", "/media/films")
_SERVICES = ("web", "db", "backup")
_MACHINES = ("server", "server", "server", "laptop", "clone", "git")
_EDITS = {"mount": 8, "repoint": 2, "unmount": 2, "retarget": 1, "toggle-ro": 3, "spell": 3, "mv": 6, "remove": 1}
_EDITS |= {"rename": 2, "mv-project": 2, "name": 1, "rm": 2, "touch": 1}
_DEPLOYS = 6


def format_steps(steps: Steps) -> str:
    return "; ".join(map(" ".join, steps))


def parse_steps(text: str) -> Steps:
    return tuple(tuple(words) for each in text.split(";") if (words := each.split()))


def draw_steps(seed: int) -> Steps:
    return tuple(_Generator(random.Random(seed)).draw())


class _Generator:
    """Each sequence has a few kinds of source and machine, so that its edits meet."""

    def __init__(self, chance: random.Random) -> None:
        self._chance, self._workspace, self._numbers = chance, Workspace(), itertools.count(1)
        self._keys = chance.choice(("a", "a", "ab"))
        self._has_nodes = chance.random() < 0.15
        self._sources = chance.sample(_FOLDERS, 4)
        # Named volumes compete for the names that the folders' volumes get.
        self._sources += [each.strip("./").replace("/", ".") or "folder" for each in self._sources[:2]]
        self._sources += _SHARED * 2 if self._keys == "ab" else chance.sample(_SHARED, 1)
        self._sources += _HOST_PATHS * (2 if self._has_nodes else chance.random() < 0.2)
        self._machines = chance.choice((("server",), _MACHINES, _MACHINES, chance.sample(_MACHINES, 2)))

    def draw(self) -> Iterator[Step]:
        chance = self._chance
        join_at = chance.randrange(_DEPLOYS - 1) if self._has_nodes else _DEPLOYS
        for number in range(_DEPLOYS):
            project = self._workspace.projects[
                self._keys[number] if number < len(self._keys) else chance.choice(self._keys)
            ]
            if number == join_at:
                yield ("join",)
            for _ in range(chance.choice((1, 2, 2, 3))):
                for step in list(self._draw_edit(project)):
                    if step[0] != "rm":
                        self._workspace.edit(step)
                    yield step
            if number >= join_at:
                yield ("touch", project.key)
            if number > join_at and chance.random() < 0.3:
                yield ("lose", chance.choice("23"))
            yield ("deploy", project.key, chance.choice(self._machines), str(chance.randrange(6)))

    def _draw_edit(self, project: Project) -> Iterator[Step]:
        chance, key, number = self._chance, project.key, next(self._numbers)
        mounts = list(project.list_mounts())
        (edit,) = chance.choices(list(_EDITS), list(_EDITS.values())) if mounts else ("mount",)
        service, target, mount = chance.choice(mounts) if mounts else (None, None, None)
        match edit:
            case "mount" | "repoint":
                source = chance.choice(self._sources)
                path = project.parse_source(source)
                contents = "empty" if is_file(path) else chance.choice(("files", "files", "empty", None))
                if contents and path.is_relative_to(HOME):
                    yield ("create", key, source, contents)
                if edit == "mount" or is_file(path) != is_file(mount.source):
                    service, target = chance.choice(_SERVICES), f"/m{number}"
                yield ("mount", key, service, f"{source}:{target}{':ro' * (bool(mounts) and chance.random() < 0.3)}")
            case "unmount" | "toggle-ro":
                yield (edit, key, service, target)
            case "retarget":
                yield (edit, key, service, target, f"/m{number}")
            case "spell":
                yield (edit, key, service, target, chance.choice(SPELLINGS))
            case "mv" if mount.source.is_relative_to(HOME) and mount.source != project.folder:
                old = chance.choice(
                    [
                        each
                        for each in (mount.source, *mount.source.parents)
                        if each.is_relative_to(HOME) and each not in (HOME, project.folder)
                    ]
                )
                parent = chance.choice((old.parent, old.parent, old.parent, project.folder, project.folder / "data"))
                new = project.format_source(parent / f"moved{number}{old.suffix}")
                # Later mounts use the new name.
                old_text = project.format_source(old)
                self._sources = [
                    new + each.removeprefix(old_text) if f"{each}/".startswith(f"{old_text}/") else each
                    for each in self._sources
                ]
                yield (edit, key, old_text, new)
            case "remove" if len(project.services) > 1:
                yield (edit, key, service)
            case "rename":
                yield (edit, key, service, f"service{number}")
            case "mv-project":
                if chance.random() < 0.5:
                    yield ("rm", key)
                yield (edit, key, f"project{number}")
            case "name":
                yield (edit, key, "-" if project.name else f"{key}-staging")
            case "rm" | "touch":
                yield (edit, key)


def shrink(steps: Steps, fails: Callable[[Steps], bool]) -> Steps:
    """Return a sequence that still fails, and from which no step can be removed."""
    ends = (number for number, step in enumerate(steps, 1) if step[0] == "deploy")
    steps = next((steps[:end] for end in ends if fails(steps[:end])), steps)
    while True:
        shortest = steps
        for position in reversed(range(len(steps))):
            if fails(candidate := shortest[:position] + shortest[position + 1 :]):
                shortest = candidate
        if shortest == steps:
            return steps
        steps = shortest
