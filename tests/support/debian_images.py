"""Images that have the packages of Debian 12 as far as scanners look: with and without security updates.

The vulnerabilities and the versions that fix them are those of Debian's changelogs of glibc and zlib.
"""

import io
import tarfile

from tests.support.images import busybox_layer, image_archive, image_config
from tests.support.trivy_db import Advisory

VULNERABLE, FIXED = "debian:old", "debian:updated"
ADVISORIES = {
    "debian 12": {
        "glibc": {
            "CVE-2025-4802": Advisory("high", fixed="2.36-9+deb12u11"),
            "CVE-2025-0395": Advisory("medium", fixed="2.36-9+deb12u10"),
        },
        "zlib": {"CVE-2023-45853": Advisory("low")},
    }
}
_GLIBC = {VULNERABLE: "2.36-9+deb12u9", FIXED: "2.36-9+deb12u11"}
_PACKAGE = """Package: {name}
Status: install ok installed
Architecture: amd64
Source: {source}
Version: {version}

"""


def debian_archive(name: str) -> bytes:
    """A `docker load` archive of VULNERABLE or FIXED."""
    layer = debian_layer(name)
    return image_archive(name, layer, image_config(layer, {"Cmd": ["sleep", "1000"], "Env": ["PATH=/bin"]}))


def debian_layer(name: str) -> bytes:
    """The files of VULNERABLE or FIXED, which can run busybox's commands."""
    packages = [("libc6", "glibc", _GLIBC[name]), ("zlib1g", "zlib", "1:1.2.13.dfsg-1")]
    status = "".join(_PACKAGE.format(name=name, source=source, version=version) for name, source, version in packages)
    files = {
        "etc/os-release": 'ID=debian\nVERSION_ID="12"\n',
        "etc/debian_version": "12.11\n",
        "var/lib/dpkg/status": status,
    }
    layer = io.BytesIO(busybox_layer())
    with tarfile.open(fileobj=layer, mode="a") as tar:
        for path, text in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return layer.getvalue()
