"""Runs tests with the HAProxy and the keepalived of another Debian suite, in place of the installed ones."""

from pathlib import Path

from tests.lab.engines import unpack_package


def link_program(suite: str, name: str, folder: Path) -> None:
    """Write a script into `folder` that runs the program `name` of the package of that name. Raises LabError."""
    root = unpack_package(suite, name)
    loader = next(root.glob("usr/lib/*/ld-linux*.so*"))
    # The process is named after the file that was run.
    (folder / "loader").mkdir(exist_ok=True)
    (folder / "loader" / name).symlink_to(loader)
    program, options = root / "usr/sbin" / name, ""
    if name == "keepalived":
        # It reads a file of its package from /etc. A mount namespace would hide the daemon's later mounts from it.
        path = b"/etc/keepalived/keepalived.config-opts"
        changed = program.read_bytes().replace(path, b"/proc/self/fd/9".ljust(len(path), b"\0"))
        program, options = folder / "loader/changed", f" 9<{root}{path.decode()}"
        program.write_bytes(changed)
    start = f'{folder}/loader/{name} --library-path {loader.parent} --argv0 "$0" {program}'
    (folder / name).write_text(f'#!/bin/sh\nexec {start} "$@"{options}\n')
    (folder / name).chmod(0o755)
