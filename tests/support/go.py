"""Detects whether this machine can build and run Go programs."""

import shutil


def why_no_go() -> str | None:
    """The reason why tests marked `go` cannot run on this machine; None if they can."""
    missing = [name for name in ("go", "gofmt", "unshare") if shutil.which(name) is None]
    return f"no {', '.join(missing)} (scripts/test --full installs golang-go where it can)" if missing else None
