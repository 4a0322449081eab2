"""Builds the test bed's images from Debian, conda-forge and PyPI packages, and pushes them to a registry.

They have the users, paths, ports and variables of the upstream images. The entrypoints are in `image_files`.
"""

import io
import json
import os
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.lab.engines import unpack_package
from tests.support import gitea, postgres_images
from tests.support.built_once import built_once
from tests.support.docker_registry import DockerRegistry
from tests.support.images import find_busybox, image_archive, image_config
from tests.support.program_images import mariadb_archive, redis_archive
from tests.support.wheels import FOR_IMAGES, LOCKS, run_pip

RELEASE_LABEL = "testbed.release"
_HERE = Path(__file__).parent
_OCI = "application/vnd.oci.image"
_PATH = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin:/busybox"
_UNUSED = ("usr/share/doc", "usr/share/locale", "usr/share/man", "usr/share/perl")


def push(registry: DockerRegistry, image: str, release: int | None = None, **process: object) -> None:
    """Push one of `IMAGES` to `library/`. Another `release` moves its tag; `process` overrides its configuration."""
    with tarfile.open(fileobj=io.BytesIO(IMAGES[image]())) as archive:
        files = {entry.name: file.read() for entry in archive if (file := archive.extractfile(entry))}
    config = json.loads(files[json.loads(files["manifest.json"])[0]["Config"]])
    config["config"] |= process
    if release is not None:
        config["config"]["Labels"] = {RELEASE_LABEL: str(release)}
    registry.put_artifact(
        f"library/{image}",
        (f"{_OCI}.config.v1+json", json.dumps(config).encode()),
        (f"{_OCI}.layer.v1.tar", files["layer.tar"]),
    )


@built_once
def _build_miniflux() -> bytes:
    return assemble(
        "miniflux", _select_program("miniflux"), Cmd=["miniflux"], User="65534", ExposedPorts={"8080/tcp": {}}
    )


@built_once
def _build_ntfy() -> bytes:
    return assemble("ntfy", _select_program("ntfy"), Entrypoint=["ntfy"], ExposedPorts={"80/tcp": {}})


@built_once
def _build_gitea() -> bytes:
    root = unpack_package("bookworm", "openssh-server", "git", "s6", "curl", "bash", "util-linux")
    return assemble(
        "gitea",
        {".": root, "usr/local/bin/gitea": Path(os.environ[gitea.VARIABLE]).resolve()},
        Entrypoint=["docker-entrypoint.sh"],
        Cmd=["s6-svscan", "/etc/s6"],
        Env=[_PATH, "USER=git", "GITEA_CUSTOM=/data/gitea", "GITEA_WORK_DIR=/data/gitea"],
        ExposedPorts={"22/tcp": {}, "3000/tcp": {}},
        Volumes={"/data": {}},
    )


@built_once
def _build_wordpress() -> bytes:
    server = ("apache2", "libapache2-mod-php", "php-curl", "php-xml", "php-mysql", "curl")
    return assemble(
        "wordpress",
        {".": unpack_package("bookworm", "wordpress", "wordpress-theme-twentytwentythree", *server)},
        Entrypoint=["docker-entrypoint.sh"],
        Cmd=["apache2", "-DFOREGROUND"],
        ExposedPorts={"80/tcp": {}},
        StopSignal="SIGWINCH",
        Volumes={"/var/www/html": {}},
        WorkingDir="/var/www/html",
    )


@built_once
def _build_python() -> bytes:
    """The hosts do not reach PyPI, so pip finds the guestbook's requirements in the image."""
    with tempfile.TemporaryDirectory() as wheels:
        run_pip("download", *FOR_IMAGES, "--dest", wheels, locks=[LOCKS / "image-python.txt"])
        return assemble(
            "python",
            {".": unpack_package("bookworm", "python3-pip"), "wheels": Path(wheels)},
            Cmd=["python3"],
            Env=[_PATH, "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/wheels", "PIP_BREAK_SYSTEM_PACKAGES=1"],
        )


@built_once
def _build_slim_python() -> bytes:
    """The base of generated Dockerfiles, with the wheels for the projects `notes` and `ledger`."""
    with tempfile.TemporaryDirectory() as folder:
        wheels, python = Path(folder, "wheels"), Path(folder, "python")
        run_pip("download", *FOR_IMAGES, "--dest", wheels, locks=[LOCKS / "image-python-slim.txt"])
        python.symlink_to("/usr/bin/python3")
        sources = {".": unpack_package("bookworm", "python3-venv"), "usr/local/bin/python": python, "wheels": wheels}
        # Django needs it, and the official images have it.
        sources["usr/share/zoneinfo/UTC"] = Path("/usr/share/zoneinfo/UTC").resolve()
        return assemble("python-slim", sources, Env=[_PATH, "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/wheels"])


@built_once
def _build_guestbook() -> bytes:
    """The guestbook without its worker, for the histories. They start it often, so its bytecode is compiled."""
    project = _HERE / "projects/guestbook"
    with tempfile.TemporaryDirectory() as folder:
        root, without_pip = Path(folder, "root"), shutil.ignore_patterns("dist-packages")
        shutil.copytree(unpack_package("bookworm", "python3-pip"), root, symlinks=True, ignore=without_pip)
        run_pip("install", *FOR_IMAGES, "--no-compile", "--target", root / "app", locks=[LOCKS / "image-guestbook.txt"])
        shutil.copytree(project / "book", root / "app/book")
        # It has most of the files, which three hosts would have to unpack.
        shutil.rmtree(root / "app/django/contrib")
        subprocess.run(["chroot", root, "python3", "-m", "compileall", "-q", "/app", "/usr/lib/python3.11"], check=True)
        environment = [_PATH, "PYTHONPATH=/app", "DJANGO_SETTINGS_MODULE=history.settings"]
        return assemble("guestbook", {".": root}, Env=environment, WorkingDir="/app")


def _select_program(name: str) -> dict[str, Path]:
    """Return one program with its libraries, by path in the image. All its packages are five times as large."""
    root = unpack_package("trixie", "miniflux", "ntfy")
    libraries = ("lib*", "usr/lib*/**/ld-linux*", "usr/lib/*/lib[cm].so.*", "usr/lib/*/libsqlite3.so.*")
    patterns = (f"usr/bin/{name}", *libraries)
    return {str(path.relative_to(root)): path for pattern in patterns for path in root.glob(pattern)}


def assemble(name: str, sources: Mapping[str, Path], *, writable: str = "", **process: object) -> bytes:
    """Return an image with `sources`, its folder of `image_files`, and busybox for the tools that these lack.

    Every user may change the directory `writable`.
    """
    folder = _HERE / "image_files" / name
    own = {str(file.relative_to(folder)): file for file in folder.rglob("*") if file.is_file()}
    applets = subprocess.check_output([find_busybox(), "--list"], text=True).split()
    links = {f"busybox/{applet}" for applet in applets if applet != "busybox"} | {"bin/sh", "usr/bin/env"}
    # Docker refuses a layer that has a path twice.
    omitted = {f"./{path}" for path in (*_UNUSED, *own, *links, "tmp")}

    def normalize(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        entry.uid = entry.gid = 0
        entry.mode |= 0o555 if entry.mode & 0o100 else 0o444
        entry.mode |= 0o222 * (entry.name.split("/")[0] == writable)
        return None if entry.name in omitted else entry

    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for path, source in {**sources, **own, "busybox/busybox": find_busybox()}.items():
            tar.add(source, path, filter=normalize)
        for path in sorted(links):
            link = tarfile.TarInfo(path)
            link.type, link.linkname = tarfile.SYMTYPE, "/busybox/busybox"
            tar.addfile(link)
        scratch = tarfile.TarInfo("tmp")
        scratch.type, scratch.mode = tarfile.DIRTYPE, 0o1777
        tar.addfile(scratch)
    return image_archive(name, layer.getvalue(), image_config(layer.getvalue(), {"Env": [_PATH], **process}))


IMAGES: Mapping[str, Callable[[], bytes]] = {
    "gitea:latest": _build_gitea,
    "guestbook:latest": _build_guestbook,
    "mariadb:10": mariadb_archive,
    "miniflux:latest": _build_miniflux,
    "ntfy:latest": _build_ntfy,
    "postgres:15": lambda: postgres_images.make_archive(15),
    "postgres:18": lambda: postgres_images.make_archive(18),
    "python:3.11": _build_python,
    "python:3.11-slim": _build_slim_python,
    "redis:7": redis_archive,
    "wordpress:latest": _build_wordpress,
}
"""By name, the function that returns the image's `docker load` archive."""
