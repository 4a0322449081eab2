"""Compares Hivemind's own transfers with a plain TCP stream, on links with a delay and a limited rate.

    .venv/bin/python -m scripts.bench.transfers [--mebibytes 96] [--round-trip-ms 50] [--mbit 100] [--only REGEX]

Requires root and the packages for tests/lab. Each of three hosts has a node. The command line runs on the first host
and calls the second; "via" rows go on to the third. All data is random, so that compression gains nothing.

Each operation runs with almost no data, and then with `--mebibytes`. `whole` is the plain stream's time divided by that
of the whole operation. `transfer` leaves out what the operation takes with almost no data, such as the start of the
command and the steps of a build. A volume's round counts from its first bytes until the copy has all of them.
`CPU s` covers all hosts, and the row's preparation. If it is near the seconds, this machine is the limit.
"""

import argparse
import os
import re
import secrets
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from scripts.bench.images import archive_of, layer_of
from scripts.bench.machine_load import lab_cpu_s
from scripts.bench.requirements import require_lab, require_programs
from tests.e2e.copied_databases import enter_netns
from tests.e2e.lab_cluster import LabCluster
from tests.lab.commands import in_netns
from tests.lab.lab import Lab
from tests.support.cluster import clean_environment
from tests.support.waiting import wait_until

TARGET = 0.7
SMALL_BYTES = 256 << 10
LAYERS = 6
CLIENT, ENTRY, FAR = 1, 2, 3
WAIT_S = 180.0
Row = Callable[[int], float]
"""Transfers this many bytes, and returns the seconds."""


class Transfers:
    def __init__(self, cluster: LabCluster, folder: Path) -> None:
        self._cluster, self._folder = cluster, folder
        self._pushed: dict[int, str] = {}
        with cluster.client(ENTRY, timeout_s=60) as client:
            login = {"username": "admin", "password": cluster.admin_password}
            self._token = client.post("/api/auth/login", json=login).raise_for_status().json()["data"]["token"]
        self._containers = {number: self._deploy(number) for number in (ENTRY, FAR)}

    def list_rows(self) -> dict[str, Row]:
        return {
            "cp in": partial(self._copy_in, ENTRY),
            "cp out": partial(self._copy_out, ENTRY),
            "cp in via": partial(self._copy_in, FAR),
            "cp out via": partial(self._copy_out, FAR),
            "context": partial(self._build, ENTRY),
            "context via": partial(self._build, FAR),
            "image push": self._push,
            "image pull": self._pull,
            "volume": self._replicate,
        }

    def stream(self, size: int) -> float:
        """Send over a new TCP connection, until the receiver confirms the end."""

        def create(number: int) -> socket.socket:
            enter_netns(self._cluster.lab.switch.netns(number))
            return socket.socket()

        def receive() -> None:
            with listener.accept()[0] as accepted:
                while accepted.recv(1 << 20):
                    continue

        data = os.urandom(size)
        with (
            ThreadPoolExecutor(1) as thread,
            thread.submit(create, CLIENT).result() as sender,
            thread.submit(create, ENTRY).result() as listener,
        ):
            listener.bind((self._cluster.node(ENTRY).address, 0))
            listener.listen()
            received, began_s = thread.submit(receive), time.perf_counter()
            sender.connect(listener.getsockname())
            sender.sendall(data)
            sender.shutdown(socket.SHUT_WR)
            sender.recv(1)
            received.result()
            return time.perf_counter() - began_s

    def _deploy(self, number: int) -> dict[str, str]:
        name, node = f"on-{number}", self._cluster.node(number).name
        self._cluster.post(ENTRY, "/volumes/create", {"name": name, "node": node})
        return self._cluster.deploy(ENTRY, name, 1, volumes=[{"name": name, "mount_path": "/data"}])[0]

    def _run(self, *arguments: str) -> float:
        """Run a command on the client's host. Raises SystemExit."""
        environment = clean_environment() | {
            "HOME": str(self._folder),
            "HIVEMIND_SERVER": self._cluster.node(ENTRY).url,
            "HIVEMIND_TOKEN": self._token,
            "DOCKER_HOST": "unix:///run/docker.sock",
        }
        command = self._cluster.node(CLIENT).host.argv([*self._cluster.program, *arguments])
        os.sync()
        began_s = time.perf_counter()
        done = subprocess.run(command, env=environment, capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"hivemind {' '.join(arguments)}: {done.stdout}{done.stderr}")
        return time.perf_counter() - began_s

    @contextmanager
    def _make_files(self, size: int) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(dir=self._folder) as folder:
            for number in range(0, size, SMALL_BYTES):
                Path(folder, f"{number}.data").write_bytes(os.urandom(SMALL_BYTES))
            yield Path(folder)

    def _reach(self, number: int, path: Path) -> Path:
        """Return the path by which this process sees a path of a host."""
        return Path(f"/proc/{self._cluster.node(number).host.init_pid()}/root{path}")

    def _find_volume(self, number: int, container: dict[str, str]) -> Path:
        pid = self._cluster.node(number).inspect(container["engine_id"])["State"]["Pid"]
        return self._reach(number, Path(f"/proc/{pid}/root/data"))

    def _copy_in(self, number: int, size: int) -> float:
        container = self._containers[number]
        with self._make_files(size) as folder:
            seconds = self._run("cp", str(folder), f"{container['id']}:/data")
        assert (
            sum(path.stat().st_size for path in (self._find_volume(number, container) / folder.name).iterdir()) == size
        )
        return seconds

    def _copy_out(self, number: int, size: int) -> float:
        container, name = self._containers[number], secrets.token_hex(4)
        (self._find_volume(number, container) / name).write_bytes(os.urandom(size))
        with self._make_files(0) as folder:
            seconds = self._run("cp", f"{container['id']}:/data/{name}", str(folder))
            assert (folder / name).stat().st_size == size
        return seconds

    def _build(self, builder: int, size: int) -> float:
        others = [self._cluster.node(number).name for number in self._cluster.numbers if number != builder]
        with self._make_files(size) as folder:
            # A small image, since another row measures how images travel.
            (folder / "Dockerfile").write_text("FROM scratch\nCOPY 0.data /\n")
            for name in others if builder != ENTRY else ():
                self._cluster.post(ENTRY, f"/nodes/{name}/maintenance", {"enable": True})
            seconds = self._run("image", "build", "-t", f"built:{secrets.token_hex(4)}", str(folder))
            for name in others if builder != ENTRY else ():
                self._cluster.post(ENTRY, f"/nodes/{name}/maintenance", {"enable": False})
        return seconds

    def _push(self, size: int) -> float:
        name, engine = f"pushed-{secrets.token_hex(4)}:1", self._cluster.node(CLIENT).host.engine
        count = LAYERS if size > SMALL_BYTES else 1
        engine.load_image(archive_of(name, [layer_of(size // count) for _ in range(count)]))
        image_id = engine.call("GET", f"/images/{name}/json")["Id"]
        seconds = self._run("image", "push", name)
        engine.call("DELETE", f"/images/{image_id}?force=true")
        self._pushed[size] = name
        return seconds

    def _pull(self, size: int) -> float:
        """Pull an image, and unpack it, on the node that does not store it."""
        if size not in self._pushed:
            self._push(size)
        name = self._pushed.pop(size)
        (image,) = (each for each in self._cluster.get(ENTRY, "/images/held")["images"] if each["name"] == name)
        (node,) = (node for node in self._cluster.nodes if node.name not in image["nodes"])
        began_s = time.perf_counter()
        assert self._cluster.post(node.number, "/images/pull", {"image": name, "node": node.name})["pulled"]
        return time.perf_counter() - began_s

    def _replicate(self, size: int) -> float:
        cluster, name = self._cluster, f"copied-{secrets.token_hex(4)}"
        cluster.post(ENTRY, "/volumes/create", {"name": name, "node": cluster.node(ENTRY).name, "copies": 2})
        (container,) = cluster.deploy(ENTRY, name, 1, volumes=[{"name": name, "mount_path": "/data"}])

        def find_mirror() -> str:
            state = cluster.get(ENTRY, f"/volumes/{name}")["replication"] or {"copies": []}
            ready = (each for each in state["copies"] if each["role"] == "copy" and each["lag_s"] is not None)
            return next((each["node_id"] for each in ready), "")

        mirror = cluster.number_of(wait_until(find_mirror, WAIT_S, "the first copy", poll_s=0.3))
        pool = self._reach(mirror, cluster.node(mirror).data_dir / "pool/root")
        # The file gets its name once it is complete, so that one round has all of it.
        volume = os.open(self._find_volume(ENTRY, container), os.O_DIRECTORY)
        with open(os.open(".", os.O_TMPFILE | os.O_WRONLY, dir_fd=volume), "wb") as file:
            file.write(os.urandom(size))
            file.flush()
            os.fsync(file)
            sent = self._count_sent_bytes(ENTRY)
            os.link(f"/proc/self/fd/{file.fileno()}", name, dst_dir_fd=volume, follow_symlinks=True)
        os.close(volume)
        began_s, deadline_s = time.perf_counter(), time.perf_counter() + WAIT_S
        # Until the round begins, only gossip and heartbeats are sent: far less than a first window in each interval.
        while (now := self._count_sent_bytes(ENTRY)) - sent < 12_000 and began_s < deadline_s:
            began_s, sent = time.perf_counter(), now
            time.sleep(0.02)

        def has_arrived() -> bool:
            return any(path.stat().st_size == size for path in pool.glob(f"mirrors/*/*/**/{name}"))

        wait_until(has_arrived, WAIT_S, "the round", poll_s=0.05, errors=(FileNotFoundError,))
        return time.perf_counter() - began_s

    def _count_sent_bytes(self, number: int) -> int:
        devices = Path(f"/proc/{self._cluster.node(number).host.init_pid()}/net/dev").read_text()
        return int(re.findall(r"\beth0:(.*)", devices)[0].split()[8])


def shape_links(lab: Lab, round_trip_ms: float, mbit: float) -> None:
    for host in lab.hosts:
        host.delay(round_trip_ms / 2)
        host.rate(mbit)
        # Also what arrives, or a pull from two nodes would have two links.
        shape = f"tc qdisc add dev p{host.number} root tbf rate {mbit}mbit burst 256kb latency 50ms"
        in_netns(lab.place.switch, shape.split())


def measure(transfers: Transfers, read_cpu_s: Callable[[], float], size: int, only: str) -> bool:
    """Print the rows, and return whether all reach the target."""
    plain_fixed_s, plain_s = transfers.stream(SMALL_BYTES), transfers.stream(size)
    print(f"plain stream: {plain_s:.1f} s, {size * 8 / plain_s / 1e6:.0f} Mbit/s")
    print(f"{'':12} {'seconds':>8} {'no data':>8} {'whole':>6} {'transfer':>9} {'CPU s':>6}", flush=True)
    ratios = []
    for name, row in transfers.list_rows().items():
        if not re.search(only, name):
            continue
        # The first run also loads code.
        fixed_s = plain_fixed_s if name == "volume" else min(row(SMALL_BYTES), row(SMALL_BYTES))
        before_s = read_cpu_s()
        seconds, cpu_s = row(size), read_cpu_s() - before_s
        ratios.append((plain_s - plain_fixed_s) / (seconds - fixed_s))
        figures = f"{seconds:8.1f} {fixed_s:8.1f} {plain_s / seconds:6.2f} {ratios[-1]:9.2f} {cpu_s:6.1f}"
        print(f"{name:12} {figures}", flush=True)
    return all(ratio >= TARGET for ratio in ratios)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mebibytes", type=int, default=96)
    parser.add_argument("--round-trip-ms", type=float, default=50)
    parser.add_argument("--mbit", type=float, default=100)
    parser.add_argument("--only", default="", help="a regular expression for the names of the rows")
    options = parser.parse_args()
    require_programs("mkfs.btrfs")
    require_lab()
    with (
        tempfile.TemporaryDirectory() as folder,
        Lab(3) as lab,
        LabCluster(lab, data_dir=Path(folder, "cluster")) as cluster,
    ):
        transfers = Transfers(cluster, Path(folder))
        shape_links(lab, options.round_trip_ms, options.mbit)
        is_fast = measure(transfers, partial(lab_cpu_s, lab.place.prefix), options.mebibytes << 20, options.only)
    if not is_fast:
        raise SystemExit(f"a transfer is below {TARGET} of the plain stream")


if __name__ == "__main__":
    main()
