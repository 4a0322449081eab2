"""Evaluates .dockerignore rules: which paths are excluded from a build context.

Source: moby/patternmatcher (`MatchesUsingParentResults`, and the package ignorefile), and filter.go of
tonistiigi/fsutil, with which BuildKit walks a context.
"""

import codecs
import re

from msgspec import Struct

from consensus.model.path_patterns import PatternError, parse_pattern

IGNORE_FILE = ".dockerignore"
_WILDCARD = re.compile(r"[*?\[\]^\\]")


class _MatchResult(Struct, frozen=True):
    """The result for one path. `applied` holds the indexes of the patterns that also apply to everything below it."""

    is_ignored: bool = False
    applied: frozenset[int] = frozenset()
    is_skipped: bool = False


class IgnoreRules:
    """The rules of one ignore file. Paths are relative to the context, with forward slashes.

    The last matching pattern wins. A pattern that matches a directory also applies to the directory's contents, but
    only if it changed whether that directory is ignored. For example, after ``**/.env``, the exception ``!config`` does
    not re-include config/.env, since config itself was not ignored.
    """

    def __init__(self, data: bytes = b"", *, separator: str = "/", more: str = "") -> None:
        """Parse an ignore file. Raises PatternError.

        `separator` is an alternative path separator that the patterns may use, as on Windows. `more` holds additional
        patterns to apply after those of the file.
        """
        lines = _decode(data).replace(separator, "/").split("\n") + more.split("\n")
        self._patterns = [pattern for line in lines if (pattern := parse_pattern(line)) is not None]
        exceptions = [each.text.removesuffix("/**").removesuffix("/*") for each in self._patterns if each.excludes]
        self._exceptions = [f"{each}/" for each in exceptions]
        self._has_wild_exception = any(map(_WILDCARD.search, exceptions))
        self._folders = {"": _MatchResult()}

    def ignores(self, path: str) -> bool:
        """Return whether `path` is excluded. An excluded directory is still sent if anything below it is included."""
        return self._evaluate(path, self._evaluate_folder(path.rpartition("/")[0])).is_ignored

    def can_skip_folder(self, folder: str) -> bool:
        """Return whether everything in `folder` is excluded, so that it need not be read."""
        return self._evaluate_folder(folder).is_skipped

    def has_negated_pattern_in(self, folder: str) -> bool:
        """Return whether a ``!`` exception literally names `folder` or a path below it."""
        return any(each.startswith(f"{folder}/") for each in self._exceptions)

    def _evaluate_folder(self, folder: str) -> _MatchResult:
        missing = []
        while folder not in self._folders:
            missing.append(folder)
            folder = folder.rpartition("/")[0]
        verdict = self._folders[folder]
        for path in reversed(missing):
            verdict = self._evaluate(path, verdict)
            if verdict.is_ignored and not self._has_wild_exception and not self.has_negated_pattern_in(path):
                verdict = _MatchResult(is_ignored=True, is_skipped=True)
            self._folders[path] = verdict
        return verdict

    def _evaluate(self, path: str, parent: _MatchResult) -> _MatchResult:
        if parent.is_skipped:
            return parent
        is_ignored, applied = False, []
        for number, pattern in enumerate(self._patterns):
            if number in parent.applied or (pattern.excludes == is_ignored and pattern.matches([path])):
                is_ignored = not pattern.excludes
                applied.append(number)
        return _MatchResult(is_ignored, frozenset(applied))


def _decode(data: bytes) -> str:
    """Decode an ignore file. Raises PatternError.

    Bytes that are not UTF-8 are allowed, for example in comments. UTF-16 is supported because PowerShell writes it.
    """
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", errors="replace")
    if b"\0" in data:
        raise PatternError("expected text; save the file as UTF-8, or as UTF-16 with a byte-order mark")
    return data.decode("utf-8-sig", errors="surrogateescape")
