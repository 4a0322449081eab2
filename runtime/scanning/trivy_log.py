"""Parses the log that Trivy writes to standard error. Does no I/O.

Only the debug log names the Java archives that Trivy omits from a report.

Sources: Trivy's pkg/dependency/parser/java/jar/parse.go and pkg/parallel/walk.go.
"""

import re
from collections import Counter
from collections.abc import Iterable

_ARCHIVE = re.compile(
    r"\S+\tDEBUG\t(?P<event>\[jar\] No such POM|\[jar\] POM was determined|\[jar\] Failed to parse\t|Walk error\t)"
    r'.*?\bfile(?:_path)?="(?P<path>(?:[^"\\]|\\.)*\.(?i:jar|war|ear|par))"'
)
_FATAL = "\tFATAL\tFatal error"
_NOISE = re.compile(r"^(\S+\t(DEBUG|INFO)\t.*| {4}.*|  - )", re.MULTILINE)
"""Matches ordinary log lines, and the stack frames and bullets that errors have in debug mode."""
_STEPS = re.compile(r"^([\w ]*(error|failed|analysis): )+")


def find_unidentified_java_archives(lines: Iterable[str]) -> list[str]:
    """Return the file names of the Java archives that Trivy could not read or identify, sorted."""
    open_cases = Counter[str]()
    for line in lines:
        if found := _ARCHIVE.match(line):
            # An archive with an unknown checksum may later be identified by its name.
            open_cases[found["path"].rpartition("/")[2]] += -1 if "determined" in found["event"] else 1
    return sorted(+open_cases)


def extract_fatal_error(text: str) -> str:
    """Return the message of Trivy's fatal error, without the leading chain of wrapper errors."""
    return _STEPS.sub("", " ".join(_NOISE.sub("", text.rpartition(_FATAL)[2]).split()))[:500]
