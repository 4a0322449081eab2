"""Images of a minimal Debian 13, in which `apt-get install` works without a network."""

import hashlib
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.lab.commands import run
from tests.lab.engines import bootstrap_debian, make_once
from tests.support.images import image_archive, image_config

_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_UNUSED = ("./usr/share/doc/*", "./usr/share/locale/*", "./usr/share/man/*", "./var/lib/apt/lists/*", "./dev/*")


def make_debian_image(
    name: str, *, installed: Sequence[str] = (), offered: Sequence[str] = (), files: Mapping[str, Path] = {}
) -> bytes:
    """Return an image's archive. It has the packages `installed`, and a local repository of those `offered`."""
    key = hashlib.sha256(repr((installed, offered, files)).encode()).hexdigest()[:12]
    root = make_once(f"image-{key}", lambda work: _fill(work / "root", installed, offered, files))
    layer = subprocess.check_output(["tar", "-C", root, *(f"--exclude={each}" for each in _UNUSED), "-c", "."])
    return image_archive(name, layer, image_config(layer, {"Env": [_PATH]}))


def _fill(root: Path, installed: Sequence[str], offered: Sequence[str], files: Mapping[str, Path]) -> None:
    run(["cp", "-a", bootstrap_debian("trixie"), root])
    inside = ["chroot", str(root), "env", "DEBIAN_FRONTEND=noninteractive"]
    install = [*inside, "apt-get", "-qy", "--no-install-recommends"]
    # Java's scripts read /proc. The mount ends with its namespace.
    run(["unshare", "--mount", "--pid", "--fork", f"--mount-proc={root}/proc", *install, "install", *installed])
    run([*install, "clean"])
    run([*install, "install", "--download-only", *offered])
    _make_repository(root)
    for path, source in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / path)


def _make_repository(root: Path) -> None:
    """Make the downloaded packages the only source of apt."""
    (repository := root / "packages").mkdir()
    entries = []
    for number, download in enumerate(sorted(root.glob("var/cache/apt/archives/*.deb"))):
        package = download.rename(repository / f"{number}.deb")
        data = package.read_bytes()
        place = f"Filename: ./{package.name}\nSize: {len(data)}\nSHA256: {hashlib.sha256(data).hexdigest()}"
        entries.append(f"{run(['dpkg-deb', '--field', package])}\n{place}\n")
    (repository / "Packages").write_text("\n".join(entries))
    (root / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/packages ./\n")
