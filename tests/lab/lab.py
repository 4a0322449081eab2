"""Simulates several hosts, each with its own Docker engine, on one machine.

    with Lab(3) as lab:
        lab.host(1).docker("run", "-d", "busybox:local", "sleep", "600")
        daemon = lab.host(2).popen(["hivemind", "daemon", …])
        lab.partition([1], [2, 3])

Requires root and the Debian packages docker.io, containerd, runc, iptables, nftables, iproute2, util-linux, tini and
busybox-static; `delay` also gcc and libnetfilter-queue-dev. A lab takes about 2 s to start, and 110 MB per host.
"""

import os
import shutil
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.lab.cgroups import find_cgroups
from tests.lab.commands import LabError, run
from tests.lab.engines import INSTALLED, RELEASES, EngineRelease, choose_default
from tests.lab.host import Host
from tests.lab.host_network import HostNetwork
from tests.lab.place import Place, fresh_place
from tests.lab.switch import Switch
from tests.support.images import BusyboxMissing, busybox_archive, find_busybox
from tests.support.reaper import reap_after_exit

_COMMAND = Path(__file__).with_name("lab")
_RELEASE_FILE = "release"
_TOOLS = ("containerd", "dockerd", "ip", "iptables", "nft", "nsenter", "runc", "tini", "unshare")


class Lab:
    """To be used as a context manager: at its end everything is removed, even if this process is killed.

    Args:
        hosts: how many hosts there are. They are numbered from 1.
        engines: whether to start engines, with the image `busybox:local`.
        place: the lab's names on this machine; random ones by default, so that several labs can run at once.
        network: the configuration of the hosts' own network.
        release: the container engine of the hosts; by default the newest Docker that this machine can get.
    """

    def __init__(
        self,
        hosts: int,
        *,
        engines: bool = True,
        place: Place | None = None,
        network: HostNetwork | None = None,
        dockerd_args: Sequence[str] = (),
        release: EngineRelease | None = None,
    ) -> None:
        self.place = place or fresh_place()
        self.release = release = release or choose_default()
        self.switch = Switch(self.place, network)
        self._engines = engines
        self._cgroups = find_cgroups(self.place.prefix)
        self.hosts = [Host(number, self.switch, self._cgroups, dockerd_args, release) for number in range(1, hosts + 1)]

    @classmethod
    def existing(cls, place: Place) -> Self:
        """The running lab at a place, which another process started. It has no hosts if there is none."""
        release = place.root / _RELEASE_FILE
        name = release.read_text() if release.exists() else INSTALLED.name
        return cls(Switch(place).plugged(), place=place, release=RELEASES[name])

    def host(self, number: int) -> Host:
        """The host with this number, from 1."""
        if not 1 <= number <= len(self.hosts):
            raise LabError(f"there is no host {number}; there are {len(self.hosts)}")
        return self.hosts[number - 1]

    def up(self) -> None:
        """Starts the lab. If that fails, removes everything and raises LabError."""
        reason = why_no_lab()
        if reason:
            raise LabError(reason)
        if (Path("/run/netns") / self.place.switch).exists():
            raise LabError(f"a lab {self.place.prefix!r} is up already")
        with ExitStack() as undo:
            undo.callback(self.down)
            self.place.root.mkdir(parents=True, exist_ok=True)
            (self.place.root / _RELEASE_FILE).write_text(self.release.name)
            self.switch.up()
            for host in self.hosts:
                self.switch.plug(host.number)
                host.start_host()
            if self._engines:
                archive = busybox_archive()
                with ThreadPoolExecutor(len(self.hosts) or 1) as pool:
                    list(pool.map(Host.start_engine, self.hosts))
                for host in self.hosts:
                    host.engine.load_image(archive)
            undo.pop_all()

    def down(self) -> None:
        """Removes everything that exists of the lab. Then raises LabError if a part could not be removed."""
        failures = []
        for host in self.hosts:
            try:
                host.kill_host()
            except (LabError, OSError) as error:
                failures.append(f"{host.name}: {error}")
        self.switch.down(host.number for host in self.hosts)
        for folder in _mounts_below(self.place.root):
            run(["umount", "-l", folder], check=False)
        shutil.rmtree(self.place.root, ignore_errors=True)
        try:
            self._cgroups.remove()
        except LabError as error:
            failures.append(str(error))
        if failures:
            raise LabError("; ".join(failures))

    def partition(self, side: Iterable[int], other: Iterable[int]) -> None:
        """Drops all packets between the two sides until `unpartition`. Several partitions can be in force at once."""
        self.switch.partition(side, other)

    def unpartition(self) -> None:
        self.switch.unpartition()

    def __enter__(self) -> Self:
        self._release = reap_after_exit([sys.executable, str(_COMMAND), "down"], self.place.environment())
        self.up()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.down()
        self._release()


def why_no_lab() -> str | None:
    """Why a lab cannot run on this machine; None if it can."""
    if os.geteuid() != 0:
        return "a lab needs root"
    missing = [tool for tool in _TOOLS if shutil.which(tool) is None]
    try:
        find_busybox()
    except BusyboxMissing:
        missing.append("busybox")
    if missing:
        return "a lab needs " + " ".join(missing)
    try:
        run(["unshare", "--net", "--mount", "--pid", "--cgroup", "--fork", "true"])
    except LabError as error:
        return f"namespaces cannot be created on this machine: {error}"
    return None


def _mounts_below(root: Path) -> list[str]:
    mounts = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    return [folder for folder in reversed(mounts) if folder.startswith(f"{root}/")]
