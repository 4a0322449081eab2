"""The distinct faults that a sweep has found."""

import threading
from collections import Counter
from collections.abc import Sequence


class Faults:
    """Faults with the same `what` count as one. Each is printed when it is first seen."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._reports: dict[str, str] = {}
        self._lock = threading.Lock()

    def add(self, what: str, details: str, cases: Sequence[str]) -> None:
        """`cases`: the requests that may have caused it."""
        with self._lock:
            self.counts[what] += 1
            if what not in self._reports:
                lines = [*details.splitlines()[-12:], *(f"after {case}" for case in cases)]
                self._reports[what] = "".join(f"\n    {line[:400]}" for line in lines)
                print(f"FAULT {what}{self._reports[what]}", flush=True)

    def __str__(self) -> str:
        return "\n".join(f"{count} x {what}{self._reports[what]}" for what, count in self.counts.items())
