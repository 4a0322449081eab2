"""The daemon on the sealed host, its API, and the faults that its log shows."""

import json
import os
import random
import re
import select
import shutil
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx2

from tests.support.pools import remove_pool
from tests.support.processes import end_processes_of
from tests.support.waiting import WaitTimeout, wait_until
from tests.sweep.sealed_host import PROJECT

PASSWORD = "the password of the sweep"
BACKUPS = "/tmp/backups"
PATIENCE_S = 120.0
"""For what must happen. Only a fault takes that long, also on a busy machine."""
_PORT = 4483
_ENDING_S = 20.0
_MEMORY_BYTES = 4 << 30
"""So that a value that takes all memory ends the daemon, and nothing else on this machine."""
_FRAME = re.compile(rf'File "{re.escape(str(PROJECT))}/(?!\.venv)([^"]+)", line \d+, in (\S+)')
_ERROR = re.compile(r"^[ |]*([\w.]+(?:Error|Exception|Exit|Interrupt)\w*)\b(?<!Group)", re.MULTILINE)
_FOR_ALL_APPS = re.compile(r'"proxy_ended"|Error.*"packet_rules"')
"""Warnings that say that the proxy or the packet rules have failed, which all apps share."""


class Daemon:
    """A cluster of one node. `address` is the host's own; `certificate` that of the stand-ins."""

    def __init__(self, address: str, logs: Path, certificate: Path) -> None:
        self.address = address
        self._log = logs / "hivemind.log"
        self._log.touch()
        self._read_bytes = 0
        self._environment = {**os.environ, "SSL_CERT_FILE": str(certificate), "GIT_SSL_CAINFO": str(certificate)}
        self._data_dir = Path("/var/lib/hivemind")
        self._process: subprocess.Popen[bytes] | None = None
        self._client = httpx2.Client(base_url=f"http://{address}:{_PORT}/api", timeout=PATIENCE_S, verify=False)

    def found(self) -> None:
        """Begins a new cluster, after the end of the last one and its containers."""
        self.stop()
        subprocess.run("docker ps -qa | xargs -r docker rm -f", shell=True, check=True, capture_output=True)
        subprocess.run("docker volume ls -q | xargs -r docker volume rm", shell=True, check=True, capture_output=True)
        # HAProxy and the standby of DNS outlive their daemon.
        for folder in (self._data_dir, Path("/run/hivemind")):
            end_processes_of(folder)
        remove_pool(self._data_dir / "pool")
        shutil.rmtree(self._data_dir, ignore_errors=True)
        Path(BACKUPS).mkdir(exist_ok=True)
        argv = [
            *("prlimit", f"--data={_MEMORY_BYTES}", sys.executable, "-m", "hivemind", "daemon", "--name", "node-1"),
            *("--advertise", self.address, "--data-dir", str(self._data_dir), "--admin-password", PASSWORD),
            *("--runtime", "docker", "--rate-limit", "off", "--trivy", "off", "--allowed-targets", "127.0.0.0/8"),
            *("--overlay-range", "10.244.0.0/16", "--service-range", "10.245.0.0/16", "--log-format", "json"),
            # A volume with `pooled` makes a pool, and the host's disk is in memory.
            *("--deploy-watch", "0", "--pool-max-size", "256Mi"),
        ]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(argv, env=self._environment, stdout=log, stderr=log)

        def log_in() -> httpx2.Response | None:
            assert self.is_running(), self._log.read_text()[-3000:]
            body = {"name": "sweep"}
            answer = self._client.post("/auth/api-keys", json=body, auth=("admin", PASSWORD))
            return answer if answer.is_success else None

        answer = wait_until(log_in, PATIENCE_S, "the API", errors=(httpx2.TransportError,), poll_s=0.2)
        assert answer is not None
        self._client.headers["Authorization"] = f"Bearer {answer.json()['data']['key']}"

    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def has_ended(self) -> bool:
        """Whether it has ended by itself. One that has closed its ports gets the time for that."""
        with suppress(WaitTimeout):
            wait_until(lambda: not self.is_running(), _ENDING_S)
        return not self.is_running()

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def send(self, method: str, path: str, body: Any = None, headers: Mapping[str, bytes] = {}) -> httpx2.Response:
        """`body`: bytes, or a value that is sent as JSON, also with NaN and lone surrogates."""
        return self._client.send(self._build(method, path, body, headers))

    def abandon(self, method: str, path: str, body: Any, headers: Mapping[str, bytes], rng: random.Random) -> str:
        """Send a request, and leave at a random point before its answer is read. Return a description of the point."""
        request = self._build(method, path, body, headers)
        head = [method.encode() + b" " + request.url.raw_path + b" HTTP/1.1", *map(b": ".join, request.headers.raw)]
        whole = b"\r\n".join([*head, b"", request.content])
        count = len(whole) - (rng.randint(1, len(request.content)) if request.content and rng.random() < 0.2 else 0)
        # Between half a millisecond and a second, evenly by magnitude: that is the range of the writes' durations.
        after_s, resets = 10 ** rng.uniform(-3.3, 0), rng.random() < 0.5
        with socket.create_connection((self.address, _PORT), PATIENCE_S) as connection:
            connection.sendall(whole[:count])
            select.select([connection], [], [], after_s)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        return f"{'reset' if resets else 'closed'} {after_s:.4f} s after {count} of {len(whole)} bytes"

    def _build(self, method: str, path: str, body: Any, headers: Mapping[str, bytes]) -> httpx2.Request:
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        pairs = [(name.encode(), value) for name, value in headers.items()]
        return self._client.build_request(method, path, content=content, headers=pairs)

    def data(self, method: str, path: str, body: Any = None) -> Any:
        """The data of the answer to a request that must succeed. Raises Refused."""
        answer = self.send(method, path, body)
        if answer.status_code == 429:
            # Odd passwords count as wrong ones, and the daemon says how long its pause is.
            time.sleep(float(answer.headers["Retry-After"]))
            answer = self.send(method, path, body)
        if not answer.is_success:
            raise Refused(f"{method} {path[:200]}: {answer.status_code} {answer.text[:600]}")
        return answer.json()["data"]

    def new_faults(self) -> Iterator[tuple[str, str]]:
        """What the log has shown since the last call, as pairs of a name for the fault and its details."""
        with self._log.open("rb") as log:
            log.seek(self._read_bytes)
            text = log.read().rpartition(b"\n")[0]
        self._read_bytes += len(text)
        plain = []
        for line in text.decode(errors="replace").split("\n"):
            try:
                record = json.loads(line)
                event = record["event"]
            except ValueError, TypeError, KeyError:
                plain.append(line)
                continue
            if trace := record.get("exception"):
                yield f"{event}: {_origin(trace)}", trace
            elif record.get("level") in ("error", "critical") or _FOR_ALL_APPS.search(line):
                yield f"the log says {event}", line
        if "Traceback" in (trace := "\n".join(plain)):
            yield f"uncaught: {_origin(trace)}", trace


class Refused(Exception):
    """A valid request was refused."""


def _origin(trace: str) -> str:
    """The type of the exception, and the last function of the project in its traceback."""
    errors, frames = _ERROR.findall(trace), _FRAME.findall(trace)
    return f"{errors[-1] if errors else 'an exception'} in {':'.join(frames[-1]) if frames else 'a library'}"
