"""A small site that stores what visitors post, in a container with compose's labels until a stack adopts it."""

import itertools
import json
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx2

from tests.e2e.lab_cluster import LabCluster
from tests.support.waiting import wait_until

_SCRIPT = """
mkdir -p /www/cgi-bin && ln -sf /data/posts /www/posts
printf '#!/bin/sh\\necho $QUERY_STRING >>/data/posts && echo && echo stored' >/www/cgi-bin/post
chmod +x /www/cgi-bin/post
trap 'killall httpd; [ -z "$AT_STOP" ] || sh -c "$AT_STOP"; exit 0' TERM
httpd -p 80 -h /www
sleep 86400 & wait
"""


class AdoptedSite:
    """The project `name` on host 1. `service` is its one service in the compose file."""

    def __init__(self, cluster: LabCluster, name: str, folder: Path, port: int, *, at_stop: str = "") -> None:
        self.cluster, self.name, self.host = cluster, name, cluster.node(1).host
        self.container, self.file = f"{name}-web-1", folder / name / "compose.yaml"
        self.acknowledged: list[str] = []
        self.settings: dict[str, Any] = {}
        self._url, self._numbers = f"http://{self.host.address}:{port}", itertools.count()
        (self.file.parent / "uploads").mkdir(parents=True)
        self.service: dict[str, Any] = {
            "image": "busybox:local",
            "pull_policy": "never",
            "command": ["sh", "-c", _SCRIPT.replace("$", "$$")],
            "ports": [f"{port}:80"],
            "volumes": ["data:/data", "/cache", "./uploads:/uploads"],
        }
        labels = (f"--label=com.docker.compose.{each}" for each in (f"project={name}", "service=web", "oneoff=False"))
        mounts = (f"--volume={each}" for each in (f"{name}_data:/data", "/cache", f"{folder}/{name}/uploads:/uploads"))
        options = (f"--name={self.container}", "--restart=always", f"--publish={port}:80", f"--env=AT_STOP={at_stop}")
        self.host.docker("run", "-d", *options, *labels, *mounts, "busybox:local", "sh", "-c", _SCRIPT)
        self.wait_for_post()

    def list_arguments(self, *options: str) -> list[str]:
        """Write the compose file, and return the arguments that adopt the project."""
        self.file.write_text(json.dumps({"services": {"web": self.service}, "volumes": {"data": {}}, **self.settings}))
        return ["stack", "deploy", "--adopt", "--file", str(self.file), *options]

    def adopt(self, *options: str) -> subprocess.CompletedProcess[str]:
        return self.cluster.cli(1, *self.list_arguments(*options))

    def describe_old(self) -> str:
        """Return the status and the restart policy of the project's container."""
        return self.host.docker("inspect", "-f", "{{.State.Status}} {{.HostConfig.RestartPolicy.Name}}", self.container)

    def list_new(self) -> list[str]:
        """Return the ids of the stack's running containers."""
        return self.host.docker("ps", "-q", f"--filter=label=hivemind.app={self.name}/web").split()

    def post(self) -> bool:
        text = str(next(self._numbers))
        with suppress(httpx2.TransportError):
            if httpx2.get(f"{self._url}/cgi-bin/post?{text}", trust_env=False, verify=False).text.strip() == "stored":
                self.acknowledged.append(text)
                return True
        return False

    def wait_for_post(self) -> None:
        wait_until(self.post, 120, f"a post to {self.name}", poll_s=0.1)

    @contextmanager
    def keep_posting(self) -> Iterator[None]:
        stop = threading.Event()

        def post_repeatedly() -> None:
            while not stop.wait(0.05):
                self.post()

        with ThreadPoolExecutor(1) as pool:
            poster = pool.submit(post_repeatedly)
            try:
                yield
            finally:
                stop.set()
            poster.result()

    def check(self, *, is_adopted: bool) -> None:
        """Assert that exactly this version runs, and that it has all acknowledged posts."""
        self.wait_for_post()
        expected = ("exited no", 1) if is_adopted else ("running always", 0)
        assert (self.describe_old().strip(), len(self.list_new())) == expected
        # Posts may continue meanwhile.
        acknowledged = set(self.acknowledged)
        stored = httpx2.get(f"{self._url}/posts", trust_env=False, verify=False).text.split()
        assert acknowledged <= set(stored)
