"""A real database for tests: an image of this machine's PostgreSQL, and a client that records acknowledged inserts.

The image contains the files of Debian's package, and busybox as its shell. Like the official image, it has the stop
signal SIGINT, at which PostgreSQL ends all sessions and closes its files properly ("fast shutdown").
"""

import io
import re
import subprocess
import tarfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from scripts.drill.postgres import Connection, Refused
from tests.support.built_once import built_once
from tests.support.images import find_busybox, image_archive, image_config

POSTGRES_IMAGE = "postgres:local"
DATA = "/var/lib/postgresql/data"
_USER_ID = 999
_START = f"""
if [ ! -s {DATA}/PG_VERSION ]; then
  initdb -D {DATA} -U postgres --auth=trust --locale=C -E UTF8 --no-sync || exit 1
  echo 'host all all all trust' >> {DATA}/pg_hba.conf
fi
exec postgres -D {DATA} -h '*' -k /tmp -p "${{PORT:-5432}}"
"""


def find_postgres() -> Path | None:
    """The folder of the newest PostgreSQL server on this machine (Debian package `postgresql`), or None."""
    servers = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), key=lambda path: int(path.parts[4]))
    return servers[-1].parents[1] if servers else None


@built_once
def postgres_archive(server: Path, name: str = POSTGRES_IMAGE) -> bytes:
    """A `docker load` archive of the server in `server`. Its container initialises an empty data directory."""
    layer = _layer(server)
    process = {
        "Cmd": ["/bin/sh", "-c", _START],
        "Env": [f"PATH=/bin:{server}/bin", "PGTZ=GMT"],
        "ExposedPorts": {"5432/tcp": {}},
        "StopSignal": "SIGINT",
        "User": "postgres",
        "Volumes": {DATA: {}},
    }
    return image_archive(name, layer, image_config(layer, process))


def _layer(server: Path) -> bytes:
    share = Path("/usr/share/postgresql") / server.name
    programs = [server / "bin" / name for name in ("postgres", "initdb")]
    modules = [path for path in (server / "lib").glob("*.so") if path.name != "llvmjit.so"]
    # Extension modules may need additional libraries, so only the modules required by the server are included.
    own = [path for path in modules if re.match(r"(plpgsql|dict_snowball|libpqwalreceiver|.*_and_)", path.name)]
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        for folder, mode, owner in (("tmp", 0o1777, 0), (DATA[1:], 0o700, _USER_ID)):
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode, entry.uid, entry.gid = tarfile.DIRTYPE, mode, owner, owner
            tar.addfile(entry)
        passwd = f"root:x:0:0::/:/bin/sh\npostgres:x:{_USER_ID}:{_USER_ID}::{DATA}:/bin/sh\n".encode()
        entry = tarfile.TarInfo("etc/passwd")
        entry.size = len(passwd)
        tar.addfile(entry, io.BytesIO(passwd))
        tar.add(find_busybox(), "bin/busybox")
        for applet in ("sh", "cat", "echo", "sleep"):
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
        tar.add(share, str(share)[1:])
        for path in sorted({*programs, *own, *_libraries([*programs, *own])}):
            tar.add(path, str(path)[1:])
    return layer.getvalue()


def _libraries(files: list[Path]) -> Iterator[Path]:
    """The shared libraries of `files` and the dynamic linker, at the paths where the linker finds them."""
    output = subprocess.run(["ldd", *files], capture_output=True, text=True, check=True).stdout
    yield from map(Path, re.findall(r"(?:=> |^\s+)(/\S+) \(0x", output, re.MULTILINE))


class Inserts:
    """A context manager that inserts increasing numbers, and reconnects after the server was unreachable.

    Attributes:
        acknowledged: the numbers whose insertion the server has confirmed.
        longest_gap_s: the longest time between two confirmations.
    """

    def __init__(self, address: str, port: int) -> None:
        self._address = (address, port)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.acknowledged: list[int] = []
        self.longest_gap_s = 0.0

    def __enter__(self) -> Inserts:
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        number, last_s = 0, time.monotonic()
        connection: Connection | None = None
        while not self._stop.is_set():
            number += 1
            try:
                if connection is None:
                    connection = Connection(*self._address)
                    connection.query("CREATE TABLE IF NOT EXISTS numbers (n int PRIMARY KEY)")
                connection.query(f"INSERT INTO numbers VALUES ({number})")
            except OSError, Refused:
                # The outcome of this insert is unknown, so the number is not recorded.
                if connection is not None:
                    connection.close()
                connection = None
                self._stop.wait(0.1)
                continue
            self.acknowledged.append(number)
            self.longest_gap_s = max(self.longest_gap_s, time.monotonic() - last_s)
            last_s = time.monotonic()
        if connection is not None:
            connection.close()

    def missing(self) -> set[int]:
        """The acknowledged numbers that are not in the database."""
        acknowledged = list(self.acknowledged)
        connection = Connection(*self._address, timeout_s=30)
        try:
            stored = set(map(int, connection.query("SELECT n FROM numbers")))
        finally:
            connection.close()
        return set(acknowledged) - stored
