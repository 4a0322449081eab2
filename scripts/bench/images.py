"""Compares ways of an image to the engines of two other machines: Hivemind, a plain registry, and `docker save`.

    .venv/bin/python scripts/bench/images.py --rounds 3 --mebibytes 200 --mbit 1000 --json FILE

Requires root and the packages for tests/lab. Rows:
  first       an image of random data, in layers of 50 MiB, from the engine of the first host to the two others
  next        each of its next `--versions`, with another layer of 5 MiB on top

The contenders take turns, each with images of its own:
  hivemind    `hivemind image push`, with the start of that command
  direct      the engine pushes to the registry of its node, as for `docker push`
  registry    the engine pushes to Debian's docker-registry on the first host
  pipe        copies the archive of `docker save` to both engines at once, without the encryption that ssh would add

`direct` and `registry` call the engine's API, so they start no command. A ratio is the median of those within a turn.

Each host sends at most `--mbit` megabits a second: otherwise the links are memory. `CPU` is that of all processes on
the three hosts, without what they use when idle. It depends less on what else the machine does.
"""

import argparse
import base64
import hashlib
import io
import json
import os
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from itertools import product
from pathlib import Path
from statistics import median
from urllib.parse import quote

import httpx2

# Replace this script's directory in the path: its membership.py would hide the package of that name.
sys.path[0] = str(Path(__file__).resolve().parents[2])

from runtime.registry.messages import TOKEN_USER  # noqa: E402
from scripts.bench.machine_load import lab_cpu_s  # noqa: E402
from scripts.bench.requirements import require_lab, require_programs  # noqa: E402
from tests.e2e.lab_cluster import LabCluster  # noqa: E402
from tests.lab.lab import Lab  # noqa: E402
from tests.support.engine_api import EngineApi  # noqa: E402
from tests.support.images import image_config  # noqa: E402
from tests.support.waiting import wait_until  # noqa: E402

MEBIBYTE = 1 << 20
LAYER = 50 * MEBIBYTE
NEW = 5 * MEBIBYTE
REGISTRY_PORT = 5000
NODE_REGISTRY = "127.0.0.1:4484"
OURS = ("hivemind", "direct")
PIECE = 1 << 20
IDLE_S = 5.0
Way = Callable[[str], None]
"""Brings the image of this name from the first engine to the others."""


@dataclass(frozen=True)
class Use:
    seconds: float
    cpu_s: float
    push_s: float
    """The part of `seconds` before the pulls begin; 0 for a way without a push."""


def layer_of(size: int) -> bytes:
    """A layer with a file of random data."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        entry = tarfile.TarInfo(f"data-{os.urandom(4).hex()}")
        entry.size = size
        tar.addfile(entry, io.BytesIO(os.urandom(size)))
    return layer.getvalue()


def archive_of(name: str, layers: Sequence[bytes]) -> bytes:
    """An archive for `docker load`."""
    config = json.loads(image_config(layers[0], {"Cmd": ["/none"]}))
    config["rootfs"]["diff_ids"] = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers]
    config["history"] = [{"created": "1970-01-01T00:00:00Z"} for _ in layers]
    files = {f"{number}.tar": layer for number, layer in enumerate(layers)}
    files["config.json"] = json.dumps(config).encode()
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": [f"{i}.tar" for i in range(len(layers))]}]
    files["manifest.json"] = json.dumps(manifest).encode()
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()


def finished(engine: EngineApi, method: str, path: str, *, auth: Mapping[str, str] | None = None) -> None:
    """Sends a request whose answer is a stream, and waits for its end. Raises RuntimeError if it has an error."""
    connection = engine.connect(600)
    try:
        headers = {} if auth is None else {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(auth).encode())}
        connection.request(method, path, headers=headers)
        answer = connection.getresponse().read().decode()
    finally:
        connection.close()
    if '"error"' in answer:
        raise RuntimeError(f"{path}: {answer[-300:]}")


class Contenders:
    """The ways, on the hosts of a lab with a cluster and a registry.

    Attributes:
        pushed_at_s: when the last push ended, by the monotonic clock.
    """

    def __init__(self, cluster: LabCluster) -> None:
        self.pushed_at_s = 0.0
        self._cluster = cluster
        self._engines = [host.engine for host in cluster.lab.hosts]
        self._clients = {number: cluster.client(number, timeout_s=600) for number in (2, 3)}
        login = {"username": "admin", "password": cluster.admin_password}
        self._token = self._clients[2].post("/api/auth/login", json=login).json()["data"]["token"]
        for client in self._clients.values():
            # A password is checked again after a minute, which takes longer than the pull of a small layer.
            client.auth = self._with_token
        self.ways: dict[str, Way] = {
            "hivemind": self._hivemind,
            "direct": self._direct,
            "registry": self._registry,
            "pipe": self._pipe,
        }

    def _with_token(self, request: httpx2.Request) -> httpx2.Request:
        request.headers["Authorization"] = f"Bearer {self._token}"
        return request

    def load(self, archive: bytes) -> None:
        self._engines[0].load_image(archive)

    def _hivemind(self, name: str) -> None:
        node = self._cluster.node(1)
        environment = {
            "HOME": str(self._cluster.data_dir),
            "HIVEMIND_SERVER": "http://127.0.0.1:4483",
            "HIVEMIND_TOKEN": self._token,
            "DOCKER_HOST": "unix:///run/docker.sock",
        }
        command = ["env", *(f"{key}={value}" for key, value in environment.items())]
        # With a time limit, `wait` would poll and return up to 50 ms late.
        done = node.host.popen([*command, *self._cluster.program, "image", "push", name], log=node.log).wait(None)
        assert done == 0, node.log_tail()
        self.pushed_at_s = time.monotonic()
        self._pull_at_others(name)

    def _direct(self, name: str) -> None:
        repository, _, tag = name.partition(":")
        self._push(
            name, f"{NODE_REGISTRY}/default/{repository}", tag, {"username": TOKEN_USER, "password": self._token}
        )
        self._pull_at_others(name)

    def _push(self, name: str, path: str, tag: str, auth: Mapping[str, str]) -> None:
        self._engines[0].request("POST", f"/images/{name}/tag?repo={quote(path)}&tag={tag}")
        finished(self._engines[0], "POST", f"/images/{path}/push?tag={tag}", auth=auth)
        self.pushed_at_s = time.monotonic()

    def _pull_at_others(self, name: str) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda number: self._pull(number, name), (2, 3)))

    def _pull(self, number: int, name: str) -> None:
        node = self._cluster.node(number).name
        answer = self._clients[number].post("/api/images/pull", json={"image": name, "node": node}).json()
        assert answer["data"]["pulled"], answer

    def _registry(self, name: str) -> None:
        path = f"{self._cluster.node(1).address}:{REGISTRY_PORT}/{name.partition(':')[0]}"
        self._push(name, path, "1", {})
        with ThreadPoolExecutor() as pool:
            wanted = f"/images/create?fromImage={quote(path)}&tag=1"
            list(pool.map(lambda engine: finished(engine, "POST", wanted), self._engines[1:]))

    def _pipe(self, name: str) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda engine: self._copy(name, engine), self._engines[1:]))

    def _copy(self, name: str, engine: EngineApi) -> None:
        source, target = self._engines[0].connect(600), engine.connect(600)
        try:
            source.request("GET", f"/images/{name}/get")
            answer = source.getresponse()
            pieces = iter(lambda: answer.read(PIECE), b"")
            target.request("POST", "/images/load", pieces, {"Content-Type": "application/x-tar"}, encode_chunked=True)
            assert b'"error"' not in target.getresponse().read()
        finally:
            source.close()
            target.close()


def start_registry(cluster: LabCluster, folder: Path) -> None:
    """Raises AssertionError if it does not listen in time."""
    config = {
        "version": "0.1",
        "log": {"level": "error"},
        "storage": {"filesystem": {"rootdirectory": str(folder / "registry")}},
        "http": {"addr": f":{REGISTRY_PORT}"},
    }
    path = folder / "registry.yml"
    path.write_text(json.dumps(config))
    cluster.node(1).host.popen(["docker-registry", "serve", str(path)], log=folder / "registry.log")
    listens = f"wget -q -O /dev/null http://127.0.0.1:{REGISTRY_PORT}/v2/"
    host = cluster.node(1).host
    wait_until(lambda: host.popen(["sh", "-c", listens], log=folder / "wget.log").wait(10) == 0, 20, "the registry")


def idle_cpu(prefix: str) -> float:
    """The cores that the hosts use without a task."""
    begun_s, cpu_s = time.monotonic(), lab_cpu_s(prefix)
    time.sleep(IDLE_S)
    return (lab_cpu_s(prefix) - cpu_s) / (time.monotonic() - begun_s)


def measure(
    contenders: Contenders, prefix: str, rounds: int, versions: int, size: int
) -> dict[str, dict[str, list[Use]]]:
    """What each image took, by row and contender. `prefix`: that of the lab."""
    used: dict[str, dict[str, list[Use]]] = {row: {way: [] for way in contenders.ways} for row in ("first", "next")}
    for number in range(rounds):
        idle = idle_cpu(prefix)
        bases = {way: [layer_of(LAYER) for _ in range(max(1, size // LAYER))] for way in contenders.ways}
        for version in range(1 + versions):
            row, order = "next" if version else "first", list(contenders.ways)
            turn = (number + version) % len(order)
            for way in order[turn:] + order[:turn]:
                name = f"bench-{way}:{number}.{version}"
                contenders.load(archive_of(name, [*bases[way], layer_of(NEW)] if version else bases[way]))
                os.sync()  # so that nothing waits for what was loaded
                begun_s, cpu_s = time.monotonic(), lab_cpu_s(prefix)
                contenders.ways[way](name)
                seconds = time.monotonic() - begun_s
                use = Use(seconds, lab_cpu_s(prefix) - cpu_s - idle * seconds, max(0, contenders.pushed_at_s - begun_s))
                used[row][way].append(use)
                print(f"{row:6} {way:9} {use.seconds:6.2f} s {use.cpu_s:6.2f} s CPU", file=sys.stderr)
    return used


def report(used: dict[str, dict[str, list[Use]]]) -> None:
    for row, ways in used.items():
        print(row)
        for way, uses in ways.items():
            seconds, push_s = median(use.seconds for use in uses), median(use.push_s for use in uses)
            print(f"  {way}: {seconds:.2f} s" + (f", of which the push takes {push_s:.2f} s" if push_s else ""))
        for own, way in product(OURS, [way for way in ways if way not in OURS]):
            pairs = list(zip(ways[own], ways[way], strict=True))
            seconds = median(ours.seconds / theirs.seconds for ours, theirs in pairs)
            cpu = median(ours.cpu_s / theirs.cpu_s for ours, theirs in pairs)
            print(f"  {own} / {way}: {seconds:.2f} of the time, {cpu:.2f} of the CPU")
    first_s, next_s = (median(use.seconds for use in used[row]["hivemind"]) for row in ("first", "next"))
    print(f"hivemind's next / first: {next_s / first_s:.3f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--versions", type=int, default=1, help="next versions of each image")
    parser.add_argument("--mebibytes", type=int, default=200)
    parser.add_argument("--mbit", type=float, default=1000.0, help="the rate at which a host sends; 0: any")
    parser.add_argument("--without", choices=("registry", "pipe"), help="leave this contender out")
    parser.add_argument("--json", type=Path, help="write all times here")
    options = parser.parse_args()
    require_programs("docker-registry")
    require_lab()
    # With this setting, each command would compile all its modules.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    with tempfile.TemporaryDirectory() as folder:
        insecure = ("--insecure-registry", "0.0.0.0/0")
        with Lab(3, dockerd_args=insecure) as lab, LabCluster(lab, data_dir=Path(folder, "cluster")) as cluster:
            start_registry(cluster, Path(folder))
            for host in lab.hosts:
                host.rate(options.mbit)
            prefix = lab.place.prefix
            contenders = Contenders(cluster)
            contenders.ways.pop(options.without, None)
            used = measure(contenders, prefix, options.rounds, options.versions, options.mebibytes * MEBIBYTE)
    if options.json is not None:
        plain = {row: {way: list(map(asdict, uses)) for way, uses in ways.items()} for row, ways in used.items()}
        options.json.write_text(json.dumps(plain, indent=1))
    report(used)


if __name__ == "__main__":
    main()
