"""Tests the commands of the laptop guide, and CLI use from simulated macOS and Windows."""

import json
import re
import signal
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import httpx2
import pytest
import zstandard

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.hivemind.manual.shell import ROOT
from tests.support.cluster import Cluster, clean_environment
from tests.support.other_systems import SYSTEMS
from tests.support.waiting import wait_until

COMPOSE = """
services:
  web:
    image: hivemind/whoami
    expose: [80]
    volumes: ["./conf:/conf:ro", "./uploads:/uploads"]
"""
BYTES = "é\r\n\x1a\0end".encode()
"""Each of them is changed by a file of Windows in text mode."""


@pytest.fixture(scope="module")
def single_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(nodes=1, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def fingerprint(single_node: Cluster) -> str:
    return single_node.cli(
        1, "admin", "ca", "--fingerprint", "--data-dir", str(single_node.node(1).data_dir)
    ).stdout.strip()


def test_the_laptop_guide_works(single_node: Cluster, fingerprint: str, tmp_path: Path) -> None:
    words = {
        "admin ca": f"admin ca --data-dir {single_node.node(1).data_dir}",
        "FINGERPRINT": fingerprint,
        "https://10.1.0.1:4483": f"https://{single_node.node(1).address}:4483",
    }
    Reader(single_node, tmp_path, words).follow(*pages(["laptop"]))
    saved = json.loads((tmp_path / ".hivemind/contexts.json").read_text())
    assert saved["current"] == "prod"
    assert [name for name, context in saved["contexts"].items() if context["ca"]] == ["prod", "staging"]


@pytest.mark.parametrize(
    "system", [pytest.param(each, marks=() if each == "win32" else pytest.mark.soak) for each in SYSTEMS]
)
def test_everyday_commands_work_on_another_operating_system(
    system: str, single_node: Cluster, fingerprint: str, tmp_path: Path
) -> None:
    program = [sys.executable, "-m", "tests.support.other_systems", system]
    options = {"env": {**clean_environment(), "HOME": str(tmp_path), "PYTHONPATH": str(ROOT)}, "cwd": tmp_path}

    def run(command: str, stdin: bytes = b"") -> bytes:
        done = subprocess.run([*program, *command.split()], input=stdin, capture_output=True, timeout=60, **options)
        assert done.returncode == 0, f"{command}: {done.stderr.decode()}"
        return done.stdout

    server = single_node.node(1).url.replace("http:", "https:")
    run(f"login --server {server} --ca-fingerprint {fingerprint} --password-stdin", single_node.admin_password.encode())
    for name in ("conf/inner/a.conf", "uploads/inner/first"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_bytes(BYTES)
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    run(f"stack deploy {system}")
    (tmp_path / "uploads/inner/second").write_bytes(BYTES)
    run(f"stack deploy {system}")
    assert b"running" in run(f"ps -n {system}")
    run(f"logs -n {system} web")
    assert run(f"exec -n {system} -i web cat", BYTES) == BYTES
    assert run("run --rm busybox echo once") == b"once\n"

    run(f"volume backup -n {system} uploads uploads.tar.zst")
    with zstandard.open(tmp_path / "uploads.tar.zst") as plain, tarfile.open(fileobj=plain, mode="r|") as backup:
        files = {each.name: (each.mode, backup.extractfile(each).read()) for each in backup if each.isreg()}
    mode = 0o755 if system == "win32" else (tmp_path / "uploads/inner/first").stat().st_mode & 0o777
    assert files == dict.fromkeys(("./inner/first", "./inner/second"), (mode, BYTES))
    run("admin backup state.backup")
    assert b"users" in run("admin inspect state.backup")

    command = [*program, "port-forward", "-n", system, "web", ":80"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as forwarding:
        try:
            address = re.search(r"127\.0\.0\.1:\d+", forwarding.stdout.readline())[0]
            ask = partial(httpx2.get, f"http://{address}", trust_env=False)
            wait_until(lambda: ask().is_success, 30, "an answer", errors=(httpx2.TransportError,))
        finally:
            forwarding.send_signal(signal.SIGINT)
    run(f"stack rm {system}")
    run("logout")
