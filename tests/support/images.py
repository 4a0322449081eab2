"""Container images for tests, built without an engine and without a network.

`busybox:local` has one layer: the machine's static busybox and a link for each of its applets. `docker load` and
`POST /images/load` accept the archive. Its bytes are reproducible, so the image has the same id in every engine.

    archive = busybox_archive()                  # bytes
    path = write_busybox_archive(tmp_path)       # …/busybox.tar
"""

import hashlib
import io
import json
import platform
import shutil
import subprocess
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.built_once import built_once

BUSYBOX_IMAGE = "busybox:local"

_DIRECTORIES = ("bin", "dev", "etc", "proc", "root", "run", "sys", "tmp", "var", "www")
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class BusyboxMissing(FileNotFoundError):
    """This machine has no busybox (Debian: `apt-get install busybox-static`)."""


def find_busybox() -> Path:
    """The path of this machine's busybox. Raises BusyboxMissing."""
    path = shutil.which("busybox", path="/bin:/usr/bin:/sbin:/usr/sbin")
    if path is None:
        raise BusyboxMissing("no busybox here; Debian has it as busybox-static")
    return Path(path)


def busybox_archive(
    name: str = BUSYBOX_IMAGE,
    *,
    architecture: str = "",
    stop_signal: str = "",
    health_check: Mapping[str, object] | None = None,
) -> bytes:
    """A `docker load` archive of busybox as `name`. Its manifest names `architecture` (default: this machine's), and
    `health_check` is the `Healthcheck` of the Docker image specification."""
    layer = busybox_layer()
    config = busybox_config(layer, architecture=architecture, stop_signal=stop_signal, health_check=health_check)
    return image_archive(name, layer, config)


def image_archive(name: str, layer: bytes, config: bytes) -> bytes:
    """A `docker load` archive (Docker Engine API, ImageLoad) of one image `name` with one layer."""
    config_name = hashlib.sha256(config).hexdigest() + ".json"
    manifest = json.dumps([{"Config": config_name, "RepoTags": [name], "Layers": ["layer.tar"]}]).encode()
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        _add_file(tar, config_name, config)
        _add_file(tar, "layer.tar", layer)
        _add_file(tar, "manifest.json", manifest)
    return archive.getvalue()


def busybox_config(
    layer: bytes,
    *,
    command: Sequence[str] = ("/bin/sh",),
    architecture: str = "",
    env: Mapping[str, str] = {},
    stop_signal: str = "",
    health_check: Mapping[str, object] | None = None,
) -> bytes:
    """The configuration of an image that has only `layer`."""
    process: dict[str, object] = {
        "Cmd": [*command],
        "Env": ["PATH=/bin", *(f"{name}={value}" for name, value in env.items())],
    }
    if stop_signal:
        process["StopSignal"] = stop_signal
    if health_check:
        process["Healthcheck"] = health_check
    return image_config(layer, process, architecture=architecture)


def image_config(layer: bytes, process: Mapping[str, object], *, architecture: str = "") -> bytes:
    """An image configuration (OCI image specification, config.md). `process` is its field `config`."""
    config = {
        "architecture": architecture or _ARCHITECTURES.get(platform.machine(), platform.machine()),
        "os": "linux",
        "config": process,
        "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]},
        "history": [{"created": "1970-01-01T00:00:00Z"}],
    }
    return json.dumps(config).encode()


def write_busybox_archive(folder: Path, name: str = BUSYBOX_IMAGE) -> Path:
    """Write the archive to `folder`/busybox.tar and return its path."""
    path = folder / "busybox.tar"
    path.write_bytes(busybox_archive(name))
    return path


@built_once
def busybox_layer() -> bytes:
    """The reproducible tar archive of busybox and its links. Raises BusyboxMissing."""
    busybox = find_busybox()
    applets = subprocess.run([busybox, "--list"], capture_output=True, text=True, check=True).stdout.split()
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for directory in _DIRECTORIES:
            folder = tarfile.TarInfo(directory)
            folder.type = tarfile.DIRTYPE
            folder.mode = 0o1777 if directory == "tmp" else 0o755
            tar.addfile(folder)
        _add_file(tar, "bin/busybox", busybox.read_bytes(), mode=0o755)
        for applet in sorted(set(applets) - {"busybox"}):
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type = tarfile.SYMTYPE
            link.linkname = "busybox"
            tar.addfile(link)
    return layer.getvalue()


def _add_file(tar: tarfile.TarFile, path: str, content: bytes, mode: int = 0o644) -> None:
    entry = tarfile.TarInfo(path)
    entry.size = len(content)
    entry.mode = mode
    tar.addfile(entry, io.BytesIO(content))
