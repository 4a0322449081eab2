"""Tests ``.dockerignore`` matching, with examples from Docker's reference and from moby/patternmatcher's tests."""

import re

import pytest

from consensus.model.backup_policy import StackBackupSettings
from consensus.model.path_patterns import PathPatterns, PatternError


@pytest.mark.parametrize(
    ("lines", "ignored", "kept"),
    [
        (
            "# comment\n*/temp*\n*/*/temp*\ntemp?",
            "a/temporary.txt a/temp a/b/temp.txt tempa",
            "temp a/b/c/temp",
        ),
        ("*.log\n!README.log", "CHANGES.log", "README.log docs/a.log"),
        ("*.log\n!README*.log\nREADME-secret.log", "a.log README-secret.log", "README.log README-x.log"),
        ("**/*.go", "a.go a/b.go a/b/c.go", "a.gox go"),
        ("**", "a a/b .x", ""),
        ("**/dir2/*", "dir2/f dir/dir2/f dir2/dir3/f", "dir2 file"),
        ("a/**", "a/b a/b/c", "a ab"),
        ("a/**/b", "a/b a/x/b a/x/y/b a/x/b/c", "a/xb"),
        ("/node_modules\n./dist/\n", "node_modules node_modules/x/y dist/a", "web/node_modules"),
        ("*\n!src", "README src2/a", "src src/a/b"),
        ("[a-c].txt\n[^x]y", "b.txt ay", "d.txt xy"),
        ("\\*.txt\na+(b)", "*.txt a+(b)", "a.txt aab"),
        ("  spaces  \n\n!  kept \nkept/no", "spaces kept/no", "kept kept/yes"),
        (".", "", "a"),
        ("**.log", "a.log a/b.log .log", "a.logs"),
        ("[[]id]\n[&&]", "[id] &", "i"),
    ],
)
def test_patterns_match_the_expected_paths(lines: str, ignored: str, kept: str) -> None:
    patterns = PathPatterns(lines.splitlines())
    assert [path for path in ignored.split() if not patterns.match(path)] == []
    assert [path for path in kept.split() if patterns.match(path)] == []


@pytest.mark.parametrize("line", ["!", "! ", "a[b-a]"])
def test_invalid_patterns_are_reported(line: str) -> None:
    with pytest.raises(PatternError, match="pattern"):
        PathPatterns([line])


def test_validating_patterns_compiles_none(monkeypatch):
    """Requests validate on the event loop, and compiling has taken seconds."""
    monkeypatch.setattr(re, "compile", None)
    PathPatterns(["*a" * 2000, "[!-\uffff]"])


def test_oversized_backup_exclusions_stay_valid_but_cannot_grow():
    stored = StackBackupSettings(exclude=tuple(f"data:{number}{'a' * 4000}" for number in range(70)))
    grown = StackBackupSettings(exclude=(*stored.exclude, "data:b"))
    assert [*stored.list_exclusion_size_problems(stored), *stored.list_problems(["data"])] == []
    assert [field for field, _ in grown.list_exclusion_size_problems(stored)] == ["exclude"]
