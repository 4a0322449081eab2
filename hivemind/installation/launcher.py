"""Keep a script installation working after a distribution upgrade has removed the Python that it was made with.

    python -m hivemind.installation.launcher      calls `install` for the running installation

It adds these files to the installation's folder:

- `spare/`: a copy of the interpreter and its standard library. Hivemind's compiled libraries fit no other version.
- `repair.sh`: the install script, with this folder as its source. It reinstalls Hivemind for the system's new Python.
- `bin/hivemind`: a launcher that uses the system's Python, or else the copy, or else prints how to run `repair.sh`.

The launcher chooses at each start and changes nothing, so it needs no root, and a Python that returns is used again.
The daemon calls `install` too, because the previous version unpacks an upgrade and may know nothing of these files.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

from hivemind.installation import watcher
from hivemind.installation.script import fill_placeholders, quote_shell_word, script

_SPARE_PYTHON = "spare/python"
_REPAIR_SCRIPT = "repair.sh"
_SEARCH_PATH = "lib\nlib/lib-dynload\nimport site\n"
"""The copy's `._pth` file, which overrides the location of the standard library that `pyvenv.cfg` implies."""
_NOT_COPIED = ("__pycache__", "config-", "dist-packages", "ensurepip", "idlelib", "site-packages", "test", "tkinter")
"""Prefixes of the standard library's folders that Hivemind does not use."""
_PROBE = "import ctypes, hashlib, sqlite3, ssl, zlib"
"""Imports the modules that need the system's shared libraries, which an upgrade may also remove."""
# The shell runs the lines that Python reads as a string. Debian has os.py and http/ in different packages.
_LAUNCHER = """\
#!/bin/sh
'''true'
if [ -x @PYTHON@ ] && [ -e @LIBRARY@/os.py ] && [ -e @LIBRARY@/http/client.py ]; then exec @PYTHON@ "$0" "$@"; fi
if @SPARE@ -c @PROBE@ 2>/dev/null; then exec @SPARE@ "$0" "$@"; fi
echo @MESSAGE@ >&2
exit 2
'''
import os

from hivemind.__main__ import main

# Without this, `ps` and the kernel's log would name the interpreter.
if os.access("/proc/self/comm", os.W_OK):
    with open("/proc/self/comm", "w") as name:
        name.write("hivemind")
main()
"""


def format_repair_command(home: Path) -> str:
    """Return the command with which root reinstalls the version in `home` for the system's current Python."""
    return f"sh {home / _REPAIR_SCRIPT}"


def runs_on_spare(home: Path) -> bool:
    """Return whether this process runs on the copy of Python in `home`."""
    return Path(sys.executable) == home / _SPARE_PYTHON


def install(home: Path) -> None:
    """Create or update the launcher, the repair script and the copy of Python in `home`. Raises OSError.

    This process must run on the installation's Python.
    """
    if runs_on_spare(home):
        return
    # These come first, because the copy may not fit on the disk.
    _write_if_changed(home / _REPAIR_SCRIPT, script(str(home)), 0o644)
    _write_if_changed(home / "bin/hivemind", _render_launcher(home), 0o755)
    if _find_shared_interpreter():
        return
    for source, target in _list_python_files(home):
        if not target.exists() or _read_size_and_time(target) != _read_size_and_time(source):
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(source, target)
    _write_if_changed(home / f"{_SPARE_PYTHON}._pth", _SEARCH_PATH, 0o644)


def explain_missing_spare(home: Path) -> str:
    """Return why the installation would not start without the system's Python, or "" if it would."""
    if library := _find_shared_interpreter():
        return f"its Python needs {library}, so no copy is kept"
    try:
        if (home / "bin/hivemind").read_text(encoding="utf-8") != _render_launcher(home):
            return "it has no copy of its Python until the daemon starts"
        command = [str(home / _SPARE_PYTHON), "-c", f"{_PROBE}, hivemind"]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    except OSError as error:
        return f"the copy of its Python does not run: {error}"
    last_line = done.stderr.strip().rpartition("\n")[2] or f"status {done.returncode}"
    return f"the copy of its Python does not run: {last_line}" if done.returncode else ""


def _render_launcher(home: Path) -> str:
    version = sysconfig.get_python_version()
    values = {
        "@PYTHON@": str(home / "bin/python"),
        "@LIBRARY@": sysconfig.get_path("stdlib"),
        "@SPARE@": str(home / _SPARE_PYTHON),
        "@PROBE@": _PROBE,
        "@MESSAGE@": f"hivemind: Python {version} was removed from this machine. To reinstall Hivemind for the current"
        f" Python, with libraries from PyPI, run as root: {format_repair_command(home)}",
    }
    return fill_placeholders(_LAUNCHER, {name: quote_shell_word(value) for name, value in values.items()})


def _find_shared_interpreter() -> str:
    """Return the name of this process's libpython, as on Fedora, or "" if the executable contains the interpreter.

    A copy of such an executable would still load the system's library.
    """
    names = (line.rpartition("/")[2] for line in Path("/proc/self/maps").read_text(errors="replace").splitlines())
    return next((name for name in names if name.startswith("libpython")), "")


def _list_python_files(home: Path) -> Iterator[tuple[Path, Path]]:
    """Yield each file of the system's Python, with the path of its copy."""
    spare, library = home / _SPARE_PYTHON, Path(sysconfig.get_path("stdlib"))
    yield Path(sys.executable).resolve(), spare
    for folder, folders, names in os.walk(library):
        folders[:] = [name for name in folders if not name.startswith(_NOT_COPIED)]
        for path in (Path(folder, name) for name in names):
            if path.is_file():
                yield path, spare.parent / "lib" / path.relative_to(library)


def _read_size_and_time(path: Path) -> tuple[int, int]:
    status = path.stat()
    return status.st_size, int(status.st_mtime)


def _write_if_changed(path: Path, text: str, mode: int) -> None:
    if not path.exists() or path.read_bytes() != text.encode():
        watcher.Host().write(path, text, mode)


if __name__ == "__main__":
    try:
        install(Path(sys.prefix))
    except OSError as failure:
        sys.exit(f"error: {failure}")
