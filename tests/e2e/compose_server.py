"""A server on which real docker compose runs several projects beside a daemon. BusyBox stands in for their programs."""

import itertools
import json
import os
import shlex
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx2

from tests.e2e.lab_cluster import LabCluster
from tests.hivemind.manual.parts import read_part
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

_SERVE = """
mkdir -p /www/cgi-bin && printf '#!/bin/sh\\necho\\n%s' "$HANDLER" >/www/cgi-bin/do && chmod +x /www/cgi-bin/do
trap 'killall httpd; exit 0' TERM
httpd -p 80 -h /www
sleep 86400 & wait
"""
STORE = 'if [ -z "$QUERY_STRING" ]; then cat /data/posts; else echo "$QUERY_STRING" >>/data/posts && echo stored; fi'
"""Appends the query to a file, or without a query returns the file."""
PROXY = 'timeout 3 wget -qO- "http://${PATH_INFO#/}/cgi-bin/do?$QUERY_STRING"'
"""Forwards /cgi-bin/do/NAME to the container NAME."""


def forward_to(host: str) -> str:
    return f'timeout 3 wget -qO- "http://{host}/cgi-bin/do?$QUERY_STRING"'


def make_service(handler: str, **keys: Any) -> dict[str, Any]:
    """Return a service that answers requests for /cgi-bin/do with the shell script `handler`."""
    command, environment = ["sh", "-c", _SERVE.replace("$", "$$")], {"HANDLER": handler.replace("$", "$$")}
    return {"image": BUSYBOX_IMAGE, "command": command, "environment": environment, "restart": "always", **keys}


class ComposeServer:
    """Host 1 of `cluster`, with a directory in `folder` for each project. `acknowledged` has the writes by site."""

    def __init__(self, cluster: LabCluster, folder: Path) -> None:
        self.cluster, self.folder, self.host = cluster, folder, cluster.node(1).host
        self.acknowledged: dict[str, list[str]] = defaultdict(list)
        self._numbers = itertools.count()

    def up(self, project: str, services: dict[str, Any], **keys: Any) -> None:
        (self.folder / project).mkdir(exist_ok=True)
        (self.folder / project / "compose.yaml").write_text(json.dumps({"services": services, **keys}))
        self.compose(project, "up", "-d")

    def compose(self, project: str, *arguments: str) -> str:
        program = ("env", "DOCKER_HOST=unix:///run/docker.sock", os.environ["HIVEMIND_TEST_COMPOSE"])
        return self.host.exec(*program, "--project-directory", str(self.folder / project), *arguments)

    def stack(self, project: str, *arguments: str, status: int = 0) -> str:
        """Run `hivemind stack …` with the project's file, assert its exit status, and return its output."""
        return self.run("stack", *arguments, "--file", str(self.folder / project / "compose.yaml"), status=status)

    def run(self, *arguments: str, status: int = 0) -> str:
        done: subprocess.CompletedProcess[str] = self.cluster.cli(1, *arguments, timeout_s=300)
        print(f"$ hivemind {' '.join(arguments)}\n{done.stderr}{done.stdout}")
        assert done.returncode == status, done.stderr + done.stdout
        return done.stderr + done.stdout

    def follow_guide(self, start: str, end: str, folder: str = "") -> str:
        """Run the commands between two texts of the migration guide, apart from those for the host's own proxy."""
        text = read_part("move-in")
        lines = text[text.index(start) : text.index(end, text.index(start))].splitlines()
        commands = [line.removeprefix("node-1# ") for line in lines if line.startswith("node-1# ")]
        script = [
            f'hivemind() {{ {shlex.join(self.cluster.program)} "$@" || {{ echo FAILED; return 1; }}; }}',
            'docker() { if [ "$1" = compose ]; then shift; "$HIVEMIND_TEST_COMPOSE" "$@";',
            'else command docker "$@"; fi; }',
            f"cd {self.folder / folder}",
            *(f"{{ {each}; }} || echo FAILED" for each in commands if not each.startswith(("systemctl", "curl"))),
        ]
        variables = self.cluster.login_variables(1) | {"DOCKER_HOST": "unix:///run/docker.sock"}
        output = self.host.exec("env", *map("=".join, variables.items()), "sh", "-c", "exec 2>&1\n" + "\n".join(script))
        print(output)
        assert commands
        assert "FAILED" not in output
        return output

    def locate(self, container: str, target: str) -> Path:
        """Return the directory of a container's mount, as this machine sees it."""
        mounts = self.cluster.node(1).inspect(container)["Mounts"]
        source = next(each["Source"] for each in mounts if each["Destination"] == target)
        return Path(f"/proc/{self.host.init_pid()}/root{source}")

    def find_replica(self, app: str) -> str:
        (container,) = self.host.docker("ps", "-q", f"--filter=label=hivemind.app={app}").split()
        return container

    def reboot(self) -> None:
        assert self.cluster.node(1).sigterm() == 0
        self.host.stop_engine()
        self.host.kill_host()
        self.host.start_host()
        self.host.start_engine()
        self.cluster.node(1).start()

    def get(self, site: str, query: str = "") -> str:
        """Request a site, given as ``PORT`` or as ``PORT/NAME`` behind a proxy. Returns "" if it is down."""
        port, slash, name = site.partition("/")
        with suppress(httpx2.TransportError):
            url = f"http://{self.host.address}:{port}/cgi-bin/do{slash}{name}?{query}"
            return httpx2.get(url, trust_env=False, verify=False).text
        return ""

    def post(self, site: str) -> bool:
        if is_stored := self.get(site, text := str(next(self._numbers))).strip() == "stored":
            self.acknowledged[site].append(text)
        return is_stored

    def check(self, *sites: str) -> None:
        """Assert that the sites take writes, and have all that they have acknowledged."""
        for site in sites:
            wait_until(lambda site=site: self.post(site), 120, f"a write to {site}", poll_s=0.2)
            assert set(self.acknowledged[site]) <= set(self.get(site).split())

    @contextmanager
    def keep_posting(self, sites: Sequence[str]) -> Iterator[None]:
        stop = threading.Event()

        def post_repeatedly(site: str) -> None:
            while not stop.wait(0.2):
                self.post(site)

        with ThreadPoolExecutor(len(sites)) as pool:
            posters = [pool.submit(post_repeatedly, site) for site in sites]
            try:
                yield
            finally:
                stop.set()
            for poster in posters:
                poster.result()
