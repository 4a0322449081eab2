"""Debian's Prometheus and Alertmanager as processes of a test."""

import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2

from tests.support.waiting import wait_until

_PROGRAMS = ("prometheus", "prometheus-alertmanager")


def why_no_prometheus() -> str | None:
    """The reason why tests marked `prometheus` cannot run here; None if they can."""
    missing = [name for name in _PROGRAMS if shutil.which(name) is None]
    return (
        f"no {' and '.join(missing)} (scripts/test --full installs them where no systemd would start them)"
        if missing
        else None
    )


@contextmanager
def prometheus(folder: Path, address: str, config: Mapping[str, Any]) -> Iterator[httpx2.Client]:
    """A client for Prometheus at port 9090. `config` may be JSON, which is YAML, too."""
    options = [f"--storage.tsdb.path={folder / 'data'}", f"--web.listen-address={address}:9090"]
    with _program("prometheus", folder, options, config, f"http://{address}:9090") as client:
        yield client


@contextmanager
def alertmanager(folder: Path, address: str) -> Iterator[httpx2.Client]:
    """A client for an Alertmanager at port 9093 that sends nothing."""
    options = [f"--storage.path={folder / 'data'}", f"--web.listen-address={address}:9093", "--cluster.listen-address="]
    config = {"route": {"receiver": "none"}, "receivers": [{"name": "none"}]}
    with _program("prometheus-alertmanager", folder, options, config, f"http://{address}:9093") as client:
        yield client


@contextmanager
def _program(
    name: str, folder: Path, options: list[str], config: Mapping[str, Any], url: str
) -> Iterator[httpx2.Client]:
    folder.mkdir()
    file = folder / "config.yaml"
    file.write_text(json.dumps(config))
    argv = [name, f"--config.file={file}", *options]
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(argv, stdout=log, stderr=log, cwd=folder)
    try:
        with httpx2.Client(base_url=url, trust_env=False, verify=False) as client:

            def is_ready() -> bool:
                assert process.poll() is None, (folder / "log").read_text()
                return client.get("/-/ready").is_success

            wait_until(is_ready, 60, lambda: (folder / "log").read_text(), errors=(httpx2.TransportError,), poll_s=0.1)
            yield client
    finally:
        process.terminate()
        process.wait()
