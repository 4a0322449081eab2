"""A lab host from which nothing leads to this machine's network or files, so that any value may be used there."""

import compileall
import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab.commands import run
from tests.lab.engines import INSTALLED
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.support.images import busybox_archive

PROJECT = Path(__file__).resolve().parents[2]
IMAGE = "registry.test/busybox:local"
_OWN_FILE_SYSTEMS = {"tmpfs", "proc", "sysfs", "devpts", "cgroup", "cgroup2", "nsfs"}
_OWN_DISKS = ("/var/lib/docker", "/var/lib/containerd")


@contextmanager
def sealed_host() -> Iterator[Host]:
    """A host with a running engine that has IMAGE. Only the host's folder `log` is shared with this machine."""
    # The host cannot write bytecode, and every child process of the daemon would compile its modules again.
    for package in ("api", "consensus", "hivemind", "membership", "runtime"):
        compileall.compile_dir(PROJECT / package, quiet=1)
    # The host sees only the system's programs, not those of the other engines.
    with Lab(1, engines=False, release=INSTALLED) as lab:
        host = lab.host(1)
        kept = sorted({str(Path(folder).resolve()) for folder in (PROJECT, sys.prefix, sys.base_prefix)})
        host.exec(str(Path(__file__).with_name("seal.sh")), str(host.folder), host.address, *kept)
        host.start_engine()
        host.engine.load_image(busybox_archive(IMAGE))
        yield host


def list_escape_routes(shared: Path) -> list[str]:
    """What leads out of the host of this process; empty if it is sealed. `shared` is its folder for logs."""
    found = []
    for link in json.loads(run(["ip", "-json", "-details", "link"])):
        # The fallback devices of tunnels are in every network namespace, and down.
        is_closed = link["ifname"] == "lo" or "UP" not in link["flags"]
        if not is_closed and link.get("linkinfo", {}).get("info_kind") != "bridge":
            found.append(f"the link {link['ifname']}")
    for family in ("-4", "-6"):
        routes = json.loads(run(["ip", "-json", family, "route"]))
        found += [f"the route to {route['dst']}" for route in routes if "gateway" in route or route["dst"] == "default"]
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, folder, kind, options, *_ = line.split()
        is_own = kind in _OWN_FILE_SYSTEMS or folder.startswith(_OWN_DISKS) or folder == str(shared)
        if not is_own and "ro" not in options.split(","):
            found.append(f"the writable mount {folder}")
    found += [f"the variable {name}" for name in os.environ if name.lower().endswith("_proxy")]
    return found
