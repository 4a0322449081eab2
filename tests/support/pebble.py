"""Pebble, an ACME server for tests, with a DNS server that knows only the names of a test."""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from hivemind.api_server.certificate import get_certificate_time
from hivemind.certificates.cluster_signed import issue_server_certificate
from hivemind.peer.ca import ClusterCA, encode_private_key_pem
from tests.support.addresses import free_addresses
from tests.support.waiting import wait_until

_PROGRAMS = ("pebble", "pebble-challtestsrv")
_PORT, _MANAGEMENT, _DNS, _NAMES = 14000, 15000, 8053, 8055


def why_no_pebble() -> str | None:
    """The reason why tests marked `pebble` cannot run here; None if they can."""
    missing = [name for name in _PROGRAMS if shutil.which(name) is None]
    return f"no {' and '.join(missing)} (scripts/test --full installs pebble where it can)" if missing else None


class Pebble:
    """
    Attributes:
        directory: the URL for `domains.acme_directory`.
        dns: the address and port of its DNS server.
        ca: the CA of the server's own certificate, in PEM.
        root: the CA that its certificates lead to, in PEM.
        log: what the server has logged.
    """

    def __init__(self, folder: Path, address: str, ca: str) -> None:
        self.address = address
        self.directory = f"https://{address}:{_PORT}/dir"
        self.dns = f"{address}:{_DNS}"
        self.ca = ca
        self.log = folder / "pebble.log"

    @property
    def root(self) -> str:
        with httpx2.Client(verify=False, trust_env=False) as client:
            return client.get(f"https://{self.address}:{_MANAGEMENT}/roots/0").text

    def configure_dns(self, path: str, **body: object) -> None:
        """Changes what the DNS server answers. pebble-challtestsrv's documentation has the paths."""
        with httpx2.Client(trust_env=False, verify=False) as client:
            client.post(f"http://{self.address}:{_NAMES}/{path}", json=body).raise_for_status()

    def lead(self, domain: str, addresses: Sequence[str]) -> None:
        """Lets `domain` have these addresses."""
        self.configure_dns("clear-a", host=domain)
        self.configure_dns("add-a", host=domain, addresses=list(addresses))


@contextmanager
def pebble(
    folder: Path,
    *,
    http_port: int = 80,
    lifetime_s: int = 90 * 86_400,
    settings: Mapping[str, Any] | None = None,
    dns: str = "",
    **environment: str,
) -> Iterator[Pebble]:
    """
    Args:
        http_port: where it asks for answers.
        lifetime_s: of certificates.
        dns: the address and port of another DNS server, at which it looks for domains.
        settings, environment: pebble's own.
    """
    folder.mkdir()
    (address,) = free_addresses(1, (_PORT, _MANAGEMENT, _DNS, _NAMES))
    ca, key = ClusterCA.generate("pebble", now_s=time.time()), ec.generate_private_key(ec.SECP256R1())
    certificate = issue_server_certificate(ca, key.public_key(), [address], get_certificate_time())
    (folder / "key.pem").write_text(encode_private_key_pem(key))
    (folder / "certificate.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    config = {
        "listenAddress": f"{address}:{_PORT}",
        "managementListenAddress": f"{address}:{_MANAGEMENT}",
        "certificate": str(folder / "certificate.pem"),
        "privateKey": str(folder / "key.pem"),
        "httpPort": http_port,
        "tlsPort": 5001,
        "certificateValidityPeriod": lifetime_s,
        **(settings or {}),
    }
    (folder / "config.json").write_text(json.dumps({"pebble": config}))
    server = Pebble(folder, address, ca.certificate_pem)
    names = ["pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", f"-dns01={address}:{_DNS}"]
    names += [f"-management={address}:{_NAMES}", "-defaultIPv4=", "-defaultIPv6="]
    acme = ["pebble", "-config", str(folder / "config.json"), "-dnsserver", dns or server.dns]
    variables = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", **environment}
    with server.log.open("wb") as log:
        processes = [subprocess.Popen(argv, stdout=log, stderr=log, env=variables) for argv in (names, acme)]
    try:
        with httpx2.Client(trust_env=False, verify=False) as client:

            def answers() -> bool:
                assert all(process.poll() is None for process in processes), server.log.read_text()
                client.get(f"http://{address}:{_NAMES}/")
                return client.get(server.directory).is_success

            wait_until(answers, 30, lambda: server.log.read_text(), errors=(httpx2.TransportError,))
        yield server
    finally:
        for process in processes:
            process.terminate()
        for process in processes:
            process.wait()
