"""Three-way merge of an app catalog template's update into a user's edited files. Does no I/O.

Unlike git, this accepts changes to adjacent lines from both sides, such as a new image next to the user's memory limit.
"""

import difflib
from collections.abc import Iterator

import yaml
from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.files import ComposeFiles, LocalFile
from consensus.encoding import bounded_yaml
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge

_COMPOSE, _VARIABLES = "compose.yaml", ".env"
_EXCLUDES = {"redirect": "timeout"}
"""YAML keys that the merge treats as the same key, because a route that redirects cannot also have a timeout."""


class _LineEdit(Struct, frozen=True):
    """An edit that replaces the lines from `start` up to `end` with `lines`."""

    start: int
    end: int
    lines: list[str]

    def overlaps(self, other: _LineEdit) -> bool:
        return self.start < other.end and other.start < self.end


def merge_files(base: ComposeFiles, own: ComposeFiles, new: ComposeFiles) -> tuple[ComposeFiles, list[str]]:
    """Apply the changes from `base` to `new` to the user's files `own`. Return the result and warnings.

    On a conflict, the user's change wins and a warning is added.
    """
    old_files, files, new_files = map(_list_files, (base, own, new))
    warnings: list[str] = []
    for name in sorted({*old_files, *new_files}):
        before, ours, theirs = old_files.get(name), files.get(name), new_files.get(name)
        if theirs in (before, ours) or (before is not None and ours is None):
            continue
        if ours is None or (before is not None and ours.content == before.content):
            # Keep a file that the template has dropped, since the user's services may mount it.
            files |= {} if theirs is None else {name: theirs}
        elif theirs is not None:
            old = "" if before is None else before.content
            text, lost = merge_texts(old, ours.content, theirs.content, is_yaml=name == _COMPOSE)
            files[name] = replace(ours, content=text)
            warnings += [f"{name}: your change is kept, although the template now has {each}" for each in lost]
    file, variables = files.pop(_COMPOSE), files.pop(_VARIABLES)
    return replace(own, file=file.content, variables=variables.content, files=files), warnings


def merge_texts(base: str, own: str, new: str, *, is_yaml: bool = False) -> tuple[str, list[str]]:
    """Apply the changes between the texts `base` and `new` to the user's text `own`.

    Return the result and descriptions of skipped changes.
    """
    lines = _split_lines(base)
    ours, theirs = (list(_diff_lines(lines, _split_lines(text))) for text in (own, new))
    theirs = [each for each in theirs if each not in ours]
    lost = [each for each in theirs if any(map(each.overlaps, ours))]
    merged = _apply_line_edits(lines, [*ours, *(each for each in theirs if each not in lost)])
    if is_yaml:
        # Both sides may have added the same key to a mapping, on different lines.
        repeated = set(_find_duplicate_key_lines("".join(line for line, _ in merged)))
        causes = [change for number, (_, change) in enumerate(merged) if number in repeated]
        lost += [each for each in theirs if each in causes]
        merged = _apply_line_edits(lines, [*ours, *(each for each in theirs if each not in lost)])
    described = [repr(" ".join("".join(each.lines).split())[:200]) if each.lines else "nothing" for each in lost]
    return "".join(line for line, _ in merged), described


def _apply_line_edits(lines: list[str], changes: list[_LineEdit]) -> list[tuple[str, _LineEdit | None]]:
    """Apply `changes`, and return each resulting line with the change that it came from, if any."""
    merged: list[tuple[str, _LineEdit | None]] = []
    at = 0
    # Of two insertions at the same place, the more indented one continues the block above, so it goes first.
    for change in sorted(changes, key=lambda each: (each.start, each.end, -_measure_indent(each.lines))):
        merged += [(line, None) for line in lines[at : change.start]]
        merged += [(line, change) for line in change.lines]
        at = change.end
    return [*merged, *((line, None) for line in lines[at:])]


def _find_duplicate_key_lines(text: str) -> Iterator[int]:
    """Yield the zero-based line numbers of keys that occur more than once in their mapping."""
    try:
        nodes = list(bounded_yaml.compose_all(text, ExpansionBudget()))
    except yaml.YAMLError, TooLarge, bounded_yaml.MisleadingSpace:
        return  # The loader reads the merged file next, and reports the error.
    while nodes:
        node = nodes.pop()
        if isinstance(node, yaml.SequenceNode):
            nodes += node.value
        elif isinstance(node, yaml.MappingNode):
            numbers: dict[str, list[int]] = {}
            for key, value in node.value:
                numbers.setdefault(_EXCLUDES.get(str(key.value), str(key.value)), []).append(key.start_mark.line)
                nodes.append(value)
            yield from (number for each in numbers.values() if len(each) > 1 for number in each)


def make_unified_diff(before: ComposeFiles, after: ComposeFiles) -> str:
    """Return a unified diff."""
    old, new = _list_files(before), _list_files(after)
    empty = LocalFile(content="")
    texts = ((name, old.get(name, empty).content, new.get(name, empty).content) for name in {**old, **new})
    return "".join(
        line for name, a, b in texts for line in difflib.unified_diff(_split_lines(a), _split_lines(b), name, name)
    )


def _list_files(files: ComposeFiles) -> dict[str, LocalFile]:
    return {_COMPOSE: LocalFile(content=files.file), _VARIABLES: LocalFile(content=files.variables), **files.files}


def _split_lines(text: str) -> list[str]:
    """Split `text` into lines with normalised line endings, which an editor may have changed."""
    return [f"{line}\n" for line in text.replace("\r\n", "\n").removesuffix("\n").split("\n")] if text else []


def _diff_lines(before: list[str], after: list[str]) -> Iterator[_LineEdit]:
    matcher = difflib.SequenceMatcher(None, before, after, autojunk=len(before) > 2000)
    for kind, start, end, first, last in matcher.get_opcodes():
        if kind == "equal":
            continue
        # Pair up lines that begin with the same key, even within a changed block.
        keys = difflib.SequenceMatcher(
            None, _extract_line_keys(before[start:end]), _extract_line_keys(after[first:last])
        )
        for inner, a, b, c, d in keys.get_opcodes():
            if inner == "equal":
                yield from (_LineEdit(start + a + n, start + a + n + 1, [after[first + c + n]]) for n in range(b - a))
            else:
                yield _LineEdit(start + a, start + b, after[first + c : first + d])


def _extract_line_keys(lines: list[str]) -> list[str]:
    return [line.replace("=", ":").partition(":")[0] for line in lines]


def _measure_indent(lines: list[str]) -> int:
    first = next((line for line in lines if line.strip()), "")
    return len(first) - len(first.lstrip())
