"""Download the private interpreter: conda-forge's build of Python, for machines that lack the version Hivemind needs.

    python3 interpreter.py                  prints its folder in the user's cache, after downloading it if necessary
    python3 interpreter.py --into FOLDER    downloads it into a new folder
    python3 interpreter.py --pip ARGUMENT…  runs pip, also on a Python that has only pip's wheel

`interpreter.json` pins its packages by SHA-256, and `interpreter-tools.txt` pins py-rattler, which installs them.
HIVEMIND_CONDA_CHANNEL names a mirror of conda-forge. py-rattler comes from pip's configured sources.

This script runs on Python 3.11 or newer, with only the standard library and pip. It exits with NEEDS_PIP without pip.
"""

import asyncio
import hashlib
import importlib
import importlib.util
import json
import os
import platform
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

NEEDS_PIP = 3
LOCK = Path(__file__).with_name("interpreter.json")
_TOOLS = Path(__file__).with_name("interpreter-tools.txt")
_COMPILED_PREFIX = "/proc/nonexistent"
"""The folder in which the libraries look for their settings. Nobody can create it, unlike a temporary folder."""
_KEPT = ("bin/python3*", "lib/*.so*", "lib/python3.*", "include/python3.*", "licenses")
_UNUSED = (
    "bin/*-config",
    "lib/lib*san.so*",
    "lib/libatomic.so*",
    "lib/libitm.so*",
    "lib/libquadmath.so*",
    "lib/python3.*/config-*",
    "lib/python3.*/curses",
    "lib/python3.*/idlelib",
    "lib/python3.*/test",
    "lib/python3.*/tkinter",
    "lib/python3.*/turtledemo",
    "lib/python3.*/lib-dynload/_curses*",
    "lib/python3.*/lib-dynload/readline*",
    "lib/python3.*/lib-dynload/_test*",
    "lib/python3.*/lib-dynload/_tkinter*",
    "lib/python3.*/**/__pycache__",
)
_PROBE = "import compression.zstd, ctypes, hashlib, sqlite3, ssl, zlib"
_SYSTEM_TRUST = """

# Added by Hivemind. OpenSSL's compiled-in paths do not exist, so the system's CAs take their place.
_SYSTEM_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
)
_SYSTEM_FOLDER = "/etc/ssl/certs"
_get_compiled_verify_paths = get_default_verify_paths


def get_default_verify_paths():
    \"""Return paths to default cafile and capath.\"""
    paths = _get_compiled_verify_paths()
    if paths.openssl_cafile_env not in os.environ:
        bundles = (path for path in _SYSTEM_BUNDLES if os.path.isfile(path) and os.path.getsize(path))
        paths = paths._replace(cafile=next(bundles, None))
    if paths.openssl_capath_env not in os.environ and os.path.isdir(_SYSTEM_FOLDER):
        paths = paths._replace(capath=_SYSTEM_FOLDER)
    return paths


def _set_default_verify_paths(self):
    _SSLContext.set_default_verify_paths(self)
    paths = get_default_verify_paths()
    if paths.cafile and paths.openssl_cafile_env not in os.environ:
        self.load_verify_locations(cafile=paths.cafile)
    if paths.capath and paths.openssl_capath_env not in os.environ:
        self.load_verify_locations(capath=paths.capath)


SSLContext.set_default_verify_paths = _set_default_verify_paths
"""
"""The text that is appended to the interpreter's module ssl.

There it also reaches the contexts that libraries create. SSL_CERT_FILE would override a user's SSL_CERT_DIR, and child
processes would inherit it.
"""


class DownloadError(Exception):
    """The interpreter cannot be provided. The message is meant for the user."""


class PipMissing(DownloadError):
    """This Python has neither pip nor its wheel."""


def find_pip() -> list[str]:
    """Return the command that runs pip on this Python. Raises PipMissing."""
    if importlib.util.find_spec("pip") is not None:
        return [sys.executable, "-m", "pip"]
    # Distributions keep the wheel in a folder of their own.
    for folder in (sysconfig.get_config_var("WHEEL_PKG_DIR"), f"{sysconfig.get_path('stdlib')}/ensurepip/_bundled"):
        if folder and (wheels := sorted(Path(folder).glob("pip-*.whl"))):
            return [sys.executable, str(wheels[-1] / "pip")]
    raise PipMissing(f"{sys.executable} has no pip; on Debian and Ubuntu: apt install python3-venv")


def load_rattler(folder: Path) -> Any:
    """Install py-rattler into `folder`, and return its module. Raises DownloadError."""
    options = ["--quiet", "--no-compile", "--no-deps", "--only-binary=:all:", "--require-hashes", "--retries=2"]
    command = [*find_pip(), "install", *options, "--target", str(folder), "--requirement", str(_TOOLS)]
    # pip rejects a constraint without hashes, and has nothing left to select.
    environment = os.environ | {"PIP_CONSTRAINT": os.devnull}
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment)
    if done.returncode != 0:
        raise DownloadError(f"pip cannot install py-rattler:\n{done.stderr.strip()}")
    sys.path.insert(0, str(folder))
    return importlib.import_module("rattler")


def download(folder: Path) -> None:
    """Download the interpreter into `folder`, which appears only once it is complete. Raises DownloadError, OSError."""
    lock = json.loads(LOCK.read_bytes())
    if (packages := lock.get(platform.machine())) is None:
        raise DownloadError(f"expected one of the processors {', '.join(lock)}, got {platform.machine()}")
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".python-", dir=folder.parent) as name:
        work = Path(name)
        _install_packages(load_rattler(work / "tools"), packages, work / "all", cache=work / "packages")
        _collect_licences(work / "packages", work / "all/licenses")
        _keep_used_files(work / "all", work / "used")
        (module,) = (work / "used").glob("lib/python3.*/ssl.py")
        module.write_text(module.read_text("utf-8") + _SYSTEM_TRUST, "utf-8")
        _require_running(work / "used/bin/python3")
        try:
            (work / "used").rename(folder)
        except OSError:
            # Another process may have finished the same download first.
            if not (folder / "bin/python3").exists():
                raise


def _install_packages(rattler: Any, packages: dict[str, str], prefix: Path, *, cache: Path) -> None:
    """Install packages, given as their paths in the channel with their SHA-256. Raises DownloadError."""
    channel = rattler.Channel(os.environ.get("HIVEMIND_CONDA_CHANNEL") or "conda-forge").base_url
    records = []
    for path, digest in packages.items():
        subdir, file = path.split("/")
        name, version, build = file.removesuffix(".conda").rsplit("-", 2)
        package = rattler.PackageRecord(
            name, version, rattler.BuildString(build), 0, subdir, sha256=bytes.fromhex(digest)
        )
        records.append(rattler.RepoDataRecord(package, file, f"{channel}{path}", channel))
    options = {"cache_dir": cache, "show_progress": False, "alternative_target_prefix": _COMPILED_PREFIX}
    try:
        asyncio.run(rattler.install(records, prefix, **options))
    except importlib.import_module("rattler.exceptions").InstallerError as error:
        raise DownloadError(f"{error}\nHIVEMIND_CONDA_CHANNEL can name a mirror of conda-forge") from error


def _collect_licences(cache: Path, target: Path) -> None:
    for source in cache.glob("*/info/licenses"):
        shutil.copytree(source, target / source.parents[1].name)


def _keep_used_files(source: Path, target: Path) -> None:
    for pattern in _UNUSED:
        for path in list(source.glob(pattern)):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
    for pattern in _KEPT:
        for path in list(source.glob(pattern)):
            # conda-forge adds the link lib/python3.1 for programs that misread the version.
            if not (path.is_symlink() and path.name == "python3.1"):
                moved = target / path.relative_to(source)
                moved.parent.mkdir(parents=True, exist_ok=True)
                path.rename(moved)


def _require_running(python: Path) -> None:
    """Raise DownloadError unless the interpreter runs here. It needs glibc, for example."""
    try:
        done = subprocess.run([python, "-I", "-B", "-c", _PROBE], capture_output=True, text=True)
    except OSError as error:
        raise DownloadError(f"it does not run on this system: {error}") from error
    if done.returncode != 0:
        raise DownloadError(f"it does not run on this system: {done.stderr.strip()}")


def find_cache_folder() -> Path:
    """Return the interpreter's folder in the user's cache. Its name changes with the packages and with this script."""
    digest = hashlib.sha256(LOCK.read_bytes() + Path(__file__).read_bytes()).hexdigest()
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return cache / "hivemind" / f"python-{digest[:12]}"


def main() -> None:
    try:
        match sys.argv[1:]:
            case []:
                if not (folder := find_cache_folder()).exists():
                    print(f"downloading Python into {folder}", file=sys.stderr)
                    download(folder)
                print(folder)
            case ["--into", name]:
                download(Path(name))
            case ["--pip", *arguments]:
                sys.exit(subprocess.call([*find_pip(), *arguments]))
            case _:
                sys.exit(__doc__)
    except PipMissing as error:
        print(error, file=sys.stderr)
        sys.exit(NEEDS_PIP)
    except (DownloadError, OSError) as error:
        sys.exit(f"Python cannot be downloaded: {error}")


if __name__ == "__main__":
    main()
