"""Parse JUnit XML test reports. Does no I/O.

The format has no standard, so this reads ``testcase`` elements wherever they occur, which all tools write. Many tools
also write control characters, such as terminal colours, which XML does not allow; these are stripped.
"""

import codecs
import re
from collections.abc import Callable, Iterable
from typing import Any
from xml.parsers import expat

from consensus.model.pipeline_run import CaseCounts

MAX_NAMED_FAILURES = 20
_MAX_FAILURE_LENGTH = 300
_CONTROL = re.compile(rb"\x1b\[[0-9;]*m|[\x00-\x08\x0b\x0c\x0e-\x1f]")
_REFERENCE = re.compile(rb"&#(?:x0*(?:[0-8bcef]|1[0-9a-f])|0*(?:[0-8]|1[124-9]|2[0-9]|3[01]));", re.IGNORECASE)


class ReportInvalid(ValueError):
    """The file is not a JUnit report. The message gives the reason."""


def parse_report(report: bytes, hide: Callable[[str], str] = str) -> CaseCounts:
    """Parse one report into counts of test results. Raises ReportInvalid.

    `hide` masks secrets in test names and failure messages before they are truncated.
    """
    reader = _JunitParser(hide)
    if not report.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        report = _REFERENCE.sub(b"", _CONTROL.sub(b"", report))
    try:
        reader.parser.Parse(report, True)
    except expat.ExpatError as error:
        raise ReportInvalid(f"invalid XML: {error}") from None
    return reader.counts


def sum_counts(counts: Iterable[CaseCounts]) -> CaseCounts:
    """Sum the counts of several reports."""
    each = list(counts)
    return CaseCounts(
        passed=sum(one.passed for one in each),
        failed=sum(one.failed for one in each),
        skipped=sum(one.skipped for one in each),
        failures=[name for one in each for name in one.failures][:MAX_NAMED_FAILURES],
    )


class _JunitParser:
    def __init__(self, hide: Callable[[str], str]) -> None:
        self._hide = hide
        self.parser = expat.ParserCreate()
        self.parser.buffer_text = True
        self.parser.StartElementHandler = self._on_element_start
        self.parser.EndElementHandler = self._on_element_end
        self.parser.CharacterDataHandler = self._on_text
        self.parser.StartDoctypeDeclHandler = self._reject_doctype
        self._passed = self._failed = self._skipped = 0
        self._failures: list[str] = []
        self._case = ""
        self._result = ""
        self._message = ""
        self._reads = False

    @property
    def counts(self) -> CaseCounts:
        return CaseCounts(
            passed=self._passed,
            failed=self._failed,
            skipped=self._skipped,
            failures=self._failures[:MAX_NAMED_FAILURES],
        )

    def _reject_doctype(self, *_: Any) -> None:
        # Entities can make a small file large, or name other files.
        raise ReportInvalid("a document type declaration is not allowed")

    def _on_element_start(self, name: str, attributes: dict[str, str]) -> None:
        kind = name.rpartition(":")[2]
        if kind == "testcase":
            group, case = attributes.get("classname", ""), attributes.get("name", "")
            self._case = case if not group or case.startswith(group) else f"{group} {case}"
            self._result = self._message = ""
        elif kind in ("failure", "error"):
            self._result = "failed"
            self._message = self._message or attributes.get("message", "")
            self._reads = True
        elif kind == "skipped" and not self._result:
            self._result = "skipped"

    def _on_text(self, text: str) -> None:
        if self._reads and not self._message:
            self._message = text.strip()

    def _on_element_end(self, name: str) -> None:
        self._reads = False
        if name.rpartition(":")[2] != "testcase":
            return
        if self._result == "failed":
            self._failed += 1
            case, message = self._hide(self._case), " ".join(self._hide(self._message).split())
            self._failures.append(f"{case}: {message}"[:_MAX_FAILURE_LENGTH] if message else case[:_MAX_FAILURE_LENGTH])
        elif self._result == "skipped":
            self._skipped += 1
        else:
            self._passed += 1
        self._result = self._message = ""
