"""Tests that frequent commands import few modules, because imports take longer than a request."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

SLOW = {
    "anyio",
    "asyncio",
    "cryptography",
    "email",
    "encodings.idna",
    "graphql",
    "httpx2",
    "jsonschema",
    "rich",
    "trio",
    "yaml",
}
SLOW |= {
    "encodings.idna",
    "hivemind.cli.specs.app_spec",
    "hivemind.cli.specs.container_options",
    "hivemind.client.models",
}
SLOW |= {"importlib.metadata"}
SLOW |= {"h11", "hashlib"}
FOR_HELP = {"dataclasses", "shutil"}
"""Slow, too, but click needs them for help and completion."""
PRINTS_YAML = ("inspect web", "app info web")
MOST = 47
"""Modules of our own, not counting packages, which hold only their docstrings."""
RUN = """
import sys
from hivemind.__main__ import main
try:
    main()
finally:
    print(*sys.modules, file=sys.stderr)
"""


class Api(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        keys = ("containers", "nodes", "apps", "services", "volumes", "jobs", "events", "images")
        data = {**{key: [] for key in keys}, "logs": "", "pagination": {"next_offset": None}}
        body = json.dumps({"success": True, "data": data}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        return


@pytest.fixture(scope="module")
def server() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), Api) as http:
        threading.Thread(target=http.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{http.server_port}"
        http.shutdown()


@pytest.mark.parametrize(
    "command",
    [
        *("ps", "app ls", "node ls", "logs web", "inspect web", "app info web", "events"),
        *("image ls", "--help", "--version", "completion bash"),
    ],
)
def test_frequent_commands_import_little(command: str, server: str, tmp_path: Path) -> None:
    environment = {"HIVEMIND_SERVER": server, "HOME": str(tmp_path), "PATH": "/usr/bin:/bin"}
    argv = [sys.executable, "-c", RUN, *command.split()]
    ended = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, ended.stderr
    modules = set(ended.stderr.split())
    own = {name for name in modules if name.partition(".")[0] in ("hivemind", "consensus", "api", "runtime")}
    assert not modules & (SLOW - {"yaml"} if command in PRINTS_YAML else SLOW)
    assert command.startswith(("--", "completion")) or not modules & FOR_HELP
    assert len(own - {name.rpartition(".")[0] for name in own}) <= MOST + 2 * (command == "image ls"), sorted(own)


@pytest.mark.slow
def test_a_full_disk_gives_a_one_line_error(server: str, tmp_path: Path) -> None:
    with Path("/dev/full").open("w") as full:
        environment = {"HIVEMIND_SERVER": server, "HOME": str(tmp_path)}
        argv = [sys.executable, "-m", "hivemind", "ps"]
        ended = subprocess.run(argv, env=environment, stdout=full, stderr=subprocess.PIPE, text=True, timeout=60)
    assert (ended.returncode, ended.stderr) == (1, "hivemind: No space left on device\n")
