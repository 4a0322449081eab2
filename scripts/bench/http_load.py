"""An HTTP load generator in its own process: each client sends its next request after the answer to the last.

    python http_load.py < LOAD-AS-JSON > MEASURED-AS-JSON

It shares the machine with the measured server, so it uses as little CPU as possible: raw HTTP/1.1 over persistent
connections.
"""

import asyncio
import sys
import time

import msgspec
from msgspec import Struct


class Load(Struct, frozen=True):
    """
    Attributes:
        host: an address, or the path of a unix socket.
        path: may contain `{n}`, the number of the client.
        bodies: request bodies, assigned to the clients in turn.
        version_path: if set, a GET of it precedes each request, and `{version}` in `path` is replaced by the answered
            `Version.Index`. Both together count as one request.
    """

    host: str
    port: int
    method: str
    path: str
    clients: int
    seconds: float
    headers: dict[str, str]
    bodies: list[str]
    warm_up_s: float = 0.5
    version_path: str = ""


class Measured(Struct, frozen=True):
    """`failed` counts answers with a status of 400 or more."""

    requests: int
    failed: int
    seconds: float
    p50_ms: float
    p99_ms: float

    @property
    def per_s(self) -> float:
        return self.requests / self.seconds


def message(load: Load, method: str, path: str, body: bytes) -> bytes:
    host = "localhost" if load.host.startswith("/") else f"{load.host}:{load.port}"
    lines = [f"{method} {path} HTTP/1.1", f"Host: {host}"]
    lines += [f"{name}: {value}" for name, value in load.headers.items()]
    if body:
        lines += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
    return ("\r\n".join(lines) + "\r\n\r\n").encode() + body


async def client(load: Load, number: int, begin_s: float, end_s: float, latencies_s: list[float]) -> int:
    """Sends requests until `end_s`. Returns the number of failed ones."""
    failed = 0
    path, body = load.path.replace("{n}", str(number)), b""
    if load.bodies:
        body = load.bodies[number % len(load.bodies)].encode()
    request = message(load, load.method, path, body)
    version_request = message(load, "GET", load.version_path.replace("{n}", str(number)), b"")
    if load.host.startswith("/"):
        reader, writer = await asyncio.open_unix_connection(load.host, limit=1 << 24)
    else:
        reader, writer = await asyncio.open_connection(load.host, load.port, limit=1 << 24)
    try:
        while (sent_s := time.perf_counter()) < end_s:
            if load.version_path:
                writer.write(version_request)
                version = msgspec.json.decode((await answer(reader))[1])["Version"]["Index"]
                request = message(load, load.method, path.replace("{version}", str(version)), body)
            writer.write(request)
            status, _ = await answer(reader)
            if sent_s >= begin_s:
                latencies_s.append(time.perf_counter() - sent_s)
                failed += status >= b"4"
    finally:
        writer.close()
        await writer.wait_closed()
    return failed


async def answer(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """Reads an answer; returns the first digit of its status, and its body."""
    head = await reader.readuntil(b"\r\n\r\n")
    lowered = head.lower()
    start = lowered.find(b"content-length:") + 15
    if start >= 15:
        return head[9:10], await reader.readexactly(int(lowered[start : lowered.index(b"\r", start)]))
    pieces = []
    while size := int(await reader.readuntil(b"\r\n"), 16):
        pieces.append(await reader.readexactly(size))
        await reader.readexactly(2)
    await reader.readexactly(2)
    return head[9:10], b"".join(pieces)


async def run(load: Load) -> Measured:
    begin_s = time.perf_counter() + load.warm_up_s
    latencies_s: list[float] = []
    clients = [client(load, number, begin_s, begin_s + load.seconds, latencies_s) for number in range(load.clients)]
    failed = sum(await asyncio.gather(*clients))
    latencies_s.sort()
    if not latencies_s:
        raise RuntimeError(f"no answer within {load.seconds} s")
    return Measured(
        requests=len(latencies_s),
        failed=failed,
        seconds=load.seconds,
        p50_ms=1000 * latencies_s[len(latencies_s) // 2],
        p99_ms=1000 * latencies_s[min(len(latencies_s) - 1, len(latencies_s) * 99 // 100)],
    )


if __name__ == "__main__":
    measured = asyncio.run(run(msgspec.json.decode(sys.stdin.buffer.read(), type=Load)))
    sys.stdout.buffer.write(msgspec.json.encode(measured))
