"""What Docker Compose would show each service, and where the manual lets Hivemind differ.

Under Docker Compose, a mount shows the rows below its source, and `mv` takes them along. A mount never shows other
rows. It may lack some only for these reasons:

- Nothing connects the row to the mount: neither its path in the project, nor its folder on the deploying machine, nor
  the container path. So a folder is a new one if a fresh clone deploys it under a new name at a new container path.
- The data is *split*: the user has chosen separate data, or a deploy has started without rows for the reason above.
  Each source must then still show the rows that it has shown before.
- The row is in a host path on a lost node.

A deploy never moves data. So a mount still shows a folder under its old name after the user has moved it away, or
renamed it inside that mount.

One folder under two stack names has separate data, so there the rows of the other stack are forbidden.
"""

import posixpath
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath

from tests.sim.cluster.edits.projects import HOME, HOST, VOLUMES, Move, Project, overlap


class Violation(Exception):
    """A broken invariant."""

    def __init__(self, invariant: str, message: str) -> None:
        super().__init__(f"{invariant}: {message}")
        self.invariant = invariant


@dataclass(frozen=True)
class DeployedMount:
    """A mount as it was deployed.

    Attributes:
        source: the present path of its folder.
        spelled: the source in the compose file, normalised.
        machine: None for git and fresh clones.
        anchor: the source or, if that was missing on the deploying machine, its nearest parent.
    """

    service: str
    target: str
    source: PurePosixPath
    spelled: str
    machine: str | None
    anchor: PurePosixPath
    is_read_only: bool


@dataclass
class Stack:
    """`history` has all mounts that it ever had."""

    name: str
    project: str
    is_second_name: bool
    uses: list[DeployedMount] = field(default_factory=list)
    history: list[DeployedMount] = field(default_factory=list)
    bindings: dict[PurePosixPath, PurePosixPath] = field(default_factory=dict)


@dataclass
class Row:
    """A file that a container has written.

    Attributes:
        keys: the facts by which a deploy can find the row, from each mount that has shown it.
        anchors: the same for folders that keep their identity when they move: machine, folder, and the path from there.
        viewers: the stack and the spelled source of each mount that has shown it.
    """

    path: PurePosixPath
    stack: Stack
    node: int
    keys: set[tuple[object, ...]] = field(default_factory=set)
    anchors: set[tuple[str, PurePosixPath, PurePosixPath]] = field(default_factory=set)
    viewers: set[tuple[str, str]] = field(default_factory=set)


Views = Mapping[tuple[str, str], set[PurePosixPath]]
"""The rows that each service and container path shows, relative to that path."""


class Model:
    """`in_place` has the server's folders that containers use directly."""

    def __init__(self) -> None:
        self.stacks: dict[str, Stack] = {}
        self.rows: list[Row] = []
        self.in_place: set[PurePosixPath] = set()
        self._splits: set[PurePosixPath] = set()
        self._old_names: list[Move] = []

    def get_stack(self, project: Project) -> Stack:
        return self.stacks.setdefault(project.stack, Stack(project.stack, project.key, project.name is not None))

    def move(self, move: Move) -> None:
        for row in self.rows:
            row.path = move.apply(row.path)
            row.anchors = {(machine, move.apply(folder), rest) for machine, folder, rest in row.anchors}
        for stack in self.stacks.values():
            for uses in (stack.uses, stack.history):
                uses[:] = (replace(use, source=move.apply(use.source), anchor=move.apply(use.anchor)) for use in uses)
            stack.bindings = {move.apply(new): move.apply(old) for new, old in stack.bindings.items()}
        # A part that leaves a split folder stays split.
        self._splits |= {move.old for each in self._splits if move.old.is_relative_to(each)}
        self._splits = set(map(move.apply, self._splits))
        self.in_place = set(map(move.apply, self.in_place))
        self._old_names = [Move(move.apply(each.old), move.apply(each.new)) for each in self._old_names] + [move]

    def separate(self, stack: Stack, source: PurePosixPath) -> None:
        self._splits.add(self._locate(stack, source))

    def bind(self, stack: Stack, source: PurePosixPath, uses: list[DeployedMount]) -> None:
        """Give a source the data that its container path has now. If its data is split, it may get either part."""
        for row in self.rows:
            if any(map(row.path.is_relative_to, self._splits)):
                row.viewers -= {(stack.name, use.spelled) for use in uses if use.source.is_relative_to(source)}
        for old, new in pair_by_container_path(stack.uses, uses):
            if new.source == source != old.source and new.spelled != old.spelled:
                stack.bindings[source] = self._locate(stack, old.source)
                return

    def move_to_host_path(self, stack: Stack, path: PurePosixPath) -> None:
        """Move the data that a host path is bound to into that path. Its former source leads there from now on."""
        if (old := stack.bindings.pop(path, None)) is None:
            return
        move = Move(old, path)
        for row in self.rows:
            row.path = move.apply(row.path) if row.stack is stack else row.path
        stack.bindings = {new: move.apply(each) for new, each in stack.bindings.items()}
        stack.bindings[VOLUMES / old.name if old.is_relative_to(VOLUMES) else old] = path
        self._splits |= {path for each in self._splits if overlap(each, old)}

    def check_shared_stack(self, stack: Stack, uses: list[DeployedMount]) -> None:
        """Raise Violation if `uses` are to share the data of a project's second stack, and not of its first."""
        firsts = [each for each in self.stacks.values() if _are_same_folder(stack, each) and not each.is_second_name]
        owned = {use.source for each in firsts for use in each.uses if use.machine == "server" and not use.is_read_only}
        wanted = {use.source for use in stack.history if any(overlap(use.source, each.source) for each in uses)}
        if wanted and wanted <= owned and not self._old_names:
            raise Violation("advice-works", f"sharing would put the data of {stack.name} into its first stack's folder")

    def lose_node(self, node: int) -> None:
        """A service may fail over without its host path."""
        for row in self.rows:
            if row.node == node and row.path.is_relative_to(HOST):
                row.viewers.clear()
                self._splits.add(row.path.parent)

    def may_refuse(self, stack: Stack, uses: list[DeployedMount]) -> bool:
        """Return whether a deploy needs a decision, or could be mistaken for one that does."""
        written = [(each, use) for each in self.stacks.values() for use in each.history if not use.is_read_only]
        for old, new in pair_by_container_path(stack.uses, uses):
            was_written = any(
                overlap(self._locate(each, use.source), self._locate(stack, old.source)) for each, use in written
            )
            if old.spelled != new.spelled and was_written:
                return True
        moved = [new for new in uses if any(new.source.is_relative_to(each.new) for each in self._old_names)]
        if any(old.source == new.source and old.spelled != new.spelled for old in stack.history for new in moved):
            return True
        if any(overlap(bound, use.source) for bound in stack.bindings for use in uses):
            return True
        for new in (each for each in uses if each.source.is_relative_to(HOME)):
            for other in self.stacks.values():
                for old in other.history:
                    is_nested = old.source != new.source and overlap(old.source, new.source)
                    if (
                        other is stack
                        and is_nested
                        and (old.source.is_relative_to(new.source) or old.spelled != new.spelled)
                    ):
                        return True
                    if other is not stack and overlap(old.source, new.source) and not _are_same_folder(stack, other):
                        return True
            has_lost_part = any(each.old.parent.is_relative_to(new.source) for each in self._old_names)
            if has_lost_part or any(overlap(new.source, each) for each in self.in_place | self._splits):
                return True
        return False

    def list_nodes(self, stack: Stack, uses: list[DeployedMount]) -> set[int]:
        """Return the nodes that have rows of these mounts."""
        return {row.node for use in uses for row in self._list_rows(stack, use, uses).values()}

    def accept_deploy(self, stack: Stack, uses: list[DeployedMount], views: Views) -> None:
        """Check the mounts of a deploy that has succeeded, and record them. Raises Violation."""
        before, stack.uses = stack.uses, uses
        stack.history += uses
        self.in_place |= {use.source for use in uses if use.spelled.startswith("/")}
        for other in (each for each in self.stacks.values() if each is not stack):
            for use in (each for each in uses if each.source.is_relative_to(HOME)):
                machines = {each.machine for each in other.history if overlap(each.source, use.source)}
                is_unknown = bool(machines) and use.machine not in machines - {None}
                if use.spelled.startswith("..") if _are_same_folder(stack, other) else is_unknown:
                    self._splits.add(use.source)
        kept = {(old.service, old.target): old.spelled for old in before}
        self.check(stack, views, kept)

    def check(self, stack: Stack, views: Views, earlier: Mapping[tuple[str, str], str] | None = None) -> None:
        """Compare what a stack's mounts show with their rows. Raises Violation.

        `earlier` has the spelled source of each container path before a deploy. Without it, the stack was not deployed
        just now, so it cannot have found data that it did not use already.
        """
        expected = {use: self._list_rows(stack, use, stack.uses) for use in stack.uses}
        traceable = {
            row.path.parent
            for use, rows in expected.items()
            for rest, row in rows.items()
            if earlier is not None and _is_traceable(row, stack, use, rest, earlier.get((use.service, use.target)))
        }
        splits = set()
        for use, rows in expected.items():
            place = f"{stack.name}/{use.service} at {use.target} ({use.spelled})"
            seen = {rest for rest in views[use.service, use.target] if not _is_covered(use, rest, stack.uses)}
            shown = self._rename_moved_rows(self._locate(stack, use.source), seen, rows)
            if foreign := shown - rows.keys():
                raise Violation("own-data", f"{place} shows {_format(foreign)}, which Docker Compose would not")
            is_split = any(overlap(self._locate(stack, use.source), each) for each in self._splits)
            missing = {rest: row for rest, row in rows.items() if rest not in shown}
            used = {row.path.parent for row in rows.values() if (stack.name, use.spelled) in row.viewers}
            if lost := {
                rest
                for rest, row in missing.items()
                if (stack.name, use.spelled) in row.viewers or (not is_split and row.path.parent in traceable | used)
            }:
                raise Violation("current-data", f"{place} lacks {_format(lost)}")
            splits |= {row.path.parent for row in missing.values() if earlier is not None}
            for rest in shown:
                _note_view(rows[rest], stack, use, rest)
        self._splits |= splits

    def write(self, stack: Stack, use: DeployedMount, node: int) -> str:
        """Add a row at the top of a mount, and return its name."""
        name = f"row-{len(self.rows) + 1}"
        self.rows.append(row := Row(self._locate(stack, use.source) / name, stack, node))
        _note_view(row, stack, use, PurePosixPath(name))
        return name

    def _rename_moved_rows(
        self, top: PurePosixPath, seen: set[PurePosixPath], rows: Mapping[PurePosixPath, Row]
    ) -> set[PurePosixPath]:
        """Return `seen` as it would be if the moves of folders inside `top` had been made in its data, too."""
        moved = [each.new for each in self._old_names if each.old.parent.is_relative_to(top)]
        names = {row.path.name for row in self.rows if any(map(row.path.is_relative_to, moved))}
        renamed = {rest.name: rest for rest in rows}
        kept = {rest for rest in seen if rest.name not in names}
        return kept | {renamed[rest.name] for rest in seen - kept if rest.name in renamed}

    def _locate(self, stack: Stack, source: PurePosixPath) -> PurePosixPath:
        for each in (source, *source.parents):
            if each in stack.bindings:
                return stack.bindings[each] / source.relative_to(each)
        return VOLUMES / stack.name / source.name if source.parent == VOLUMES else source

    def _list_rows(self, stack: Stack, use: DeployedMount, uses: list[DeployedMount]) -> dict[PurePosixPath, Row]:
        top = self._locate(stack, use.source)
        return {
            rest: row
            for row in self.rows
            if row.path.is_relative_to(top) and not _is_covered(use, rest := row.path.relative_to(top), uses)
            if not _are_same_folder(stack, row.stack)
            or any(row.path.is_relative_to(each) for each in (HOST, *self.in_place))
        }


def _are_same_folder(one: Stack, other: Stack) -> bool:
    """Return whether two stacks are one folder under two names."""
    return one is not other and one.project == other.project and (one.is_second_name or other.is_second_name)


def pair_by_container_path(
    before: list[DeployedMount], after: list[DeployedMount]
) -> Iterator[tuple[DeployedMount, DeployedMount]]:
    return ((old, new) for old in before for new in after if (old.service, old.target) == (new.service, new.target))


def _is_covered(use: DeployedMount, rest: PurePosixPath, uses: list[DeployedMount]) -> bool:
    """Return whether another mount of the container hides a path of this one."""
    inner = (each.target for each in uses if each.service == use.service and each.target.startswith(f"{use.target}/"))
    return any((use.target / rest).is_relative_to(target) for target in inner)


def _list_keys(row: Row, stack: Stack, use: DeployedMount, rest: PurePosixPath) -> set[tuple[object, ...]]:
    keys: set[tuple[object, ...]] = {("path", stack.name, posixpath.normpath(use.spelled / rest))}
    if use.spelled.startswith("/"):
        keys.add(("real path", "server", row.path))
    elif use.machine is not None and row.path == use.source / rest:
        keys.add(("real path", use.machine, row.path))
    return keys


def _note_view(row: Row, stack: Stack, use: DeployedMount, rest: PurePosixPath) -> None:
    if (stack.name, use.spelled) not in row.viewers or ("machine", stack.name, use.machine) not in row.keys:
        row.keys |= {("machine", stack.name, use.machine), *_list_keys(row, stack, use, rest)}
        if use.machine is not None and use.spelled.startswith(".") and row.path.is_relative_to(use.anchor):
            row.anchors.add((use.machine, use.anchor, row.path.relative_to(use.anchor)))
    row.viewers.add((stack.name, use.spelled))


def _is_traceable(row: Row, stack: Stack, use: DeployedMount, rest: PurePosixPath, earlier: str | None) -> bool:
    return (
        (stack.name, earlier) in row.viewers
        or not row.keys.isdisjoint(_list_keys(row, stack, use, rest))
        or any(
            machine == use.machine and use.source.is_relative_to(folder) and folder / inner == row.path
            for machine, folder, inner in row.anchors
        )
    )


def _format(paths: set[PurePosixPath]) -> str:
    return ", ".join(sorted(map(str, paths)))
