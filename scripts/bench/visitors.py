"""Compares what a visitor experiences through Hivemind's proxy configuration and through Traefik, over HTTPS.

    .venv/bin/python -m scripts.bench.visitors [--rounds 3] [--round-trip-ms 50] [--suites trixie forky]

Everything runs on the loopback interface of a private network namespace, where the packets of the proxies' port are
delayed. This machine's HAProxy is measured, and that of each Debian suite. Times are medians; the request rate is
measured without delay. Requires root, wrk, and what `./scripts/test --soak` installs.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest import mock

from runtime.proxy.haproxy import max_connections
from scripts.bench import domains
from scripts.bench.requirements import require_programs, require_root
from tests.runtime.proxy.test_answers import HTTP, HTTPS
from tests.runtime.proxy.test_config import target
from tests.runtime.proxy.test_guards import proxy, run_server
from tests.support import traefik
from tests.support.addresses import free_addresses
from tests.support.certificates import self_signed
from tests.support.debian_programs import link_program
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[2]
TRAEFIK = os.environ.get(traefik.VARIABLE, str(ROOT / ".venv-traefik/bin/traefik"))
SITE, FAST_SITE = "shop.test", "127.0.0.1"
"""wrk sends no server name, which the proxy accepts only if it has a route for an address."""
FAST_PORT = 9000
LARGE_BYTES = 20 << 20
SLOW_BYTES_PER_S = 5 << 20


class Replica(traefik.QuietHandler):
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        self._respond(int(self.path[1:].partition("?")[0]))

    def do_PUT(self) -> None:
        left = int(self.headers["content-length"])
        while piece := self.rfile.read(min(left, 1 << 16)):
            left -= len(piece)
            if self.path == "/slow":
                time.sleep(len(piece) / SLOW_BYTES_PER_S)
        self._respond(0)

    def _respond(self, size: int) -> None:
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (size, bytes(size)))


class Visitor:
    """Each public method returns seconds."""

    def __init__(self, address: str, version: str, large_file: Path) -> None:
        self._version, self._large_file = version, str(large_file)
        self._options = ["-sSfk", "--noproxy", "*", f"--http{version}", "--resolve", f"{SITE}:{HTTPS}:{address}"]

    def connect(self) -> float:
        return self._run(self._request("100"))[0]

    def resume(self) -> float:
        # Another local address makes curl open a second connection, with the TLS session of the first.
        return self._run(self._request("100"), self._request("100", "--interface", "127.0.0.2"))[1]

    def load_page(self) -> float:
        as_browsers = ["50"] if self._version == "2" else ["6", "--parallel-immediate"]
        began_s = time.perf_counter()
        self._run(self._request("30000?[1-50]", "--parallel", "--parallel-max", *as_browsers))
        return time.perf_counter() - began_s

    def upload(self) -> float:
        return self._run(self._request("fast", "-T", self._large_file))[0]

    def download(self) -> float:
        return self._run(self._request(str(LARGE_BYTES)))[0]

    def get_during_slow_upload(self) -> float:
        upload = self._request("slow", "-T", self._large_file, "--parallel", "--parallel-max", "2", "-w", "\n")
        return statistics.mean(self._run(upload, self._request("100?[1-50]"))[1:])

    def _request(self, path: str, *options: str) -> list[str]:
        output = ["-o", os.devnull, "-w", "%{time_total}\n", "--no-progress-meter"]
        return [*self._options, *output, "-m", "120", "-H", "Expect:", *options, f"https://{SITE}:{HTTPS}/{path}"]

    def _run(self, first: list[str], second: Sequence[str] = ()) -> list[float]:
        command = ["curl", "--fail-early", *first, *(["--next", *second] if second else [])]
        return [float(word) for word in subprocess.check_output(command).split()]


ROWS: dict[str, Callable[[Visitor], float]] = {
    "first byte, new connection": Visitor.connect,
    "first byte, resumed": Visitor.resume,
    "page with 50 assets": Visitor.load_page,
    "upload of 20 MiB": Visitor.upload,
    "download of 20 MiB": Visitor.download,
    "GET during a slow upload": Visitor.get_during_slow_upload,
}


@contextmanager
def start_haproxy(folder: Path, suite: str | None, ports: dict[str, int]) -> Iterator[tuple[str, str]]:
    """Yield its name and address."""
    folder.mkdir()
    if suite is not None:
        link_program(suite, "haproxy", folder)
    bundle = self_signed(SITE)
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    targets = [target(f"app{port}", domain=domain, tls="own", ports=(port,)) for domain, port in ports.items()]
    served = {each.name: "own.pem" for each in targets}
    with (
        mock.patch.dict(os.environ, PATH=f"{folder}:{os.environ['PATH']}"),
        # The daemon's limit. With a low one, HAProxy keeps hardly any idle connection to a replica.
        proxy(folder, targets, served=served, max_connections=max_connections()) as address,
    ):
        version = subprocess.check_output(["haproxy", "-v"], text=True).split()[2]
        yield f"HAProxy {version.partition('-')[0]}", address


@contextmanager
def start_traefik(folder: Path, ports: dict[str, int]) -> Iterator[str]:
    (address,) = free_addresses(1, (HTTP, HTTPS))
    containers = []
    for domain, port in ports.items():
        router = f"traefik.http.routers.app{port}"
        labels = {f"{router}.rule": f"Host(`{domain}`)", f"{router}.tls": "true"}
        containers.append(traefik.container(f"app{port}", labels, "127.0.0.1", port))
    command = [TRAEFIK, f"--entrypoints.websecure.address={address}:{HTTPS}"]
    with traefik.docker_api(containers) as flags, run_server([*command, *flags], folder, address, HTTPS):
        wait_until(lambda: domains.answers(f"https://{address}:{HTTPS}/", FAST_SITE), 60)
        yield address


@contextmanager
def delay_visitors(folder: Path, round_trip_ms: float) -> Iterator[None]:
    program = folder / "delayq"
    subprocess.run(["gcc", "-O2", "-o", program, ROOT / "tests/lab/delayq.c", "-lnetfilter_queue"], check=True)
    with subprocess.Popen([program, "1", str(round_trip_ms / 2), "0", "0"], stdout=subprocess.PIPE) as queue:
        try:
            if queue.stdout is None or queue.stdout.readline() != b"ready\n":
                sys.exit("delayq did not start")
            for side in ("--sport", "--dport"):
                rule = f"iptables -t mangle -A PREROUTING -p tcp {side} {HTTPS} -j NFQUEUE --queue-num 1"
                subprocess.run(rule.split(), check=True)
            yield
        finally:
            queue.terminate()


def compare(title: str, addresses: Sequence[str], rounds: int, measure: Callable[[str], float]) -> None:
    """Print Traefik's figure, which is the first, and the ratios of the others to it."""
    figures = [[measure(address) for address in addresses] for _ in range(rounds)]
    peer, *ours = map(statistics.median, zip(*figures, strict=True))
    print(f"{title:44}{peer:16.3f}", *(f"{each / peer:15.2f}" for each in ours), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--round-trip-ms", type=float, default=50)
    parser.add_argument("--suites", nargs="*", default=["trixie", "forky"])
    parser.add_argument("--only", default="", help="measure only the rows with this text")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    require_programs("haproxy", "wrk", "ip")
    require_root()
    if options.isolated:
        run(options)
        return
    # Download the packages while there is still a network.
    for suite in options.suites:
        with tempfile.TemporaryDirectory() as folder:
            link_program(suite, "haproxy", Path(folder))
    os.execvp("unshare", ["unshare", "--net", *sys.orig_argv, "--isolated"])


def run(options: argparse.Namespace) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up", "mtu", "1500"], check=True)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        large = folder / "large"
        large.write_bytes(bytes(LARGE_BYTES))
        (folder / "fast.cfg").write_text(domains.REPLICA.replace("$PORT", str(FAST_PORT)))
        stack.enter_context(
            run_server(["haproxy", "-db", "-n", "1000", "-f", "fast.cfg"], folder, FAST_SITE, FAST_PORT)
        )
        ports = {SITE: stack.enter_context(traefik.serving(Replica)), FAST_SITE: FAST_PORT}
        proxies = {"Traefik": stack.enter_context(start_traefik(folder, ports))}
        for suite in (None, *options.suites):
            proxies.update([stack.enter_context(start_haproxy(folder / str(suite), suite, ports))])
        addresses = list(proxies.values())
        print(f"{f'load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores':44}", *(f"{name:>15}" for name in proxies))

        def measure_rate(address: str) -> float:
            return domains.measure(f"https://{address}:{HTTPS}/", FAST_SITE, 2).requests_per_s

        def compare_row(title: str, version: str, visit: Callable[[Visitor], float]) -> None:
            if options.only in title:
                # The slow upload takes seconds, and is the mean of many requests already.
                rounds = 1 if visit is Visitor.get_during_slow_upload else options.rounds
                compare(title, addresses, rounds, lambda address: visit(Visitor(address, version, large)))

        if options.only in (title := "requests per second"):
            compare(title, addresses, options.rounds, measure_rate)
        stack.enter_context(delay_visitors(folder, options.round_trip_ms))
        for version in ("1.1", "2"):
            for row, visit in ROWS.items():
                compare_row(f"HTTP/{version} {row} (s)", version, visit)


if __name__ == "__main__":
    main()
