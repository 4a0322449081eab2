"""Knot, a name server for example.com that takes signed updates (RFC 2136), as lego's provider `rfc2136` sends them."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import dns.exception
import dns.message
import dns.query
import dns.rdatatype

from hivemind.certificates.lego.executable import find_lego
from tests.support.addresses import free_addresses
from tests.support.waiting import wait_until

TSIG_SECRET = "c2VjcmV0IG9mIHRoZSB0ZXN0cycgbmFtZSBzZXJ2ZXI="
_CONFIG = """
server:
  rundir: {folder}
  listen: {address}@{port}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: {folder}
key:
  - id: lego
    algorithm: hmac-sha256
    secret: {secret}
acl:
  - id: updates
    key: lego
    action: update
zone:
  - domain: example.com
    file: {folder}/zone
    acl: updates
  - domain: example.org
    file: {folder}/zone
"""


def _find_knot() -> str | None:
    return shutil.which("knotd", path=f"{os.environ.get('PATH', '')}:/usr/sbin")


def why_no_lego() -> str | None:
    """The reason why tests marked `lego` cannot run here; None if they can."""
    return (
        None if find_lego() and _find_knot() else "no lego or no knotd (scripts/test --full installs them where it can)"
    )


class Knot:
    """It also has example.org, which takes no updates. `variables` are lego's for this server."""

    def __init__(self, address: str, port: int) -> None:
        self.address, self.port, self.dns = address, port, f"{address}:{port}"
        self.variables = (
            f"RFC2136_NAMESERVER={self.dns}\nRFC2136_TSIG_KEY=lego\nRFC2136_TSIG_ALGORITHM=hmac-sha256.\n"
            f"RFC2136_TSIG_SECRET={TSIG_SECRET}\nRFC2136_POLLING_INTERVAL=1\n"
        )

    def find(self, name: str, kind: str = "TXT") -> list[str]:
        answer = dns.query.udp(dns.message.make_query(name, kind), self.address, timeout=5, port=self.port).answer
        return [str(each) for records in answer if dns.rdatatype.to_text(records.rdtype) == kind for each in records]


@contextmanager
def knot(folder: Path, records: str = "", port: int = 5300) -> Iterator[Knot]:
    """`records`: further lines of both zones."""
    folder.mkdir()
    (address,) = free_addresses(1, (port,))
    (folder / "zone").write_text(f"$TTL 1\n@ SOA ns ops 1 60 60 60 1\n@ NS ns\nns A {address}\n{records}\n")
    (folder / "knot.conf").write_text(_CONFIG.format(folder=folder, address=address, port=port, secret=TSIG_SECRET))
    server, log = Knot(address, port), folder / "knot.log"
    with log.open("wb") as output:
        process = subprocess.Popen([str(_find_knot()), "-c", folder / "knot.conf"], stdout=output, stderr=output)
    try:

        def has_started() -> bool:
            assert process.poll() is None, log.read_text()
            return "server started" in log.read_text() and all(
                server.find(f"example.{end}", "SOA") for end in ("com", "org")
            )

        wait_until(has_started, 30, log.read_text, errors=(dns.exception.Timeout,))
        yield server
    finally:
        process.terminate()
        process.wait()
