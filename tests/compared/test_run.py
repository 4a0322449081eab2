"""`compose run` gives the same output and exit code under the real docker compose and under Hivemind."""

import os
import subprocess
import sys

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]

FILES = {
    "compose.yaml": """
name: shop
x-base: &base {image: "busybox:local", stop_grace_period: 0s, volumes: ["data:/data"]}
services:
  db:
    <<: *base
    command: sh -c 'echo ${DB:-db1} > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, "http://localhost/"], interval: 1s}
  migrate:
    <<: *base
    command: sh -c 'echo ran >> /data/log; exit ${MIGRATION:-0}'
  web:
    build: .
    stop_grace_period: 0s
    environment: {COLOUR: "${COLOUR:-red}"}
    volumes: ["data:/data", "./settings:/settings:ro"]
    depends_on: {db: {condition: service_healthy}}
  report:
    <<: *base
    profiles: [tools]
    entrypoint: [cat]
    command: [/data/log]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
""",
    "Dockerfile": 'FROM busybox:local\nCOPY release entry /\nENTRYPOINT ["sh", "/entry"]\nCMD ["sleep", "9999"]\n',
    "entry": 'export ENTERED=yes; exec "$@"\n',
    "release": "one\n",
    "settings": "first\n",
    "more.env": "EXTRA=file\n",
}
SHOW = ("sh", "-c", "echo $(cat /release /settings) $COLOUR $ENTERED $EXTRA")
STEPS = (
    ({}, ("run", "--rm", "web", *SHOW), None, "one first red yes\n"),
    ({}, ("run", "--rm", "web", "wget", "-qO-", "db"), None, "db1\n"),
    ({}, ("run", "--rm", "report"), None, "ran\n"),
    ({}, ("run", "--rm", "report"), None, "ran\nran\n"),
    ({}, ("run", "--rm", "--no-deps", "report"), None, "ran\nran\n"),
    ({}, ("run", "--rm", "--no-deps", "--entrypoint", "echo a", "report"), None, "a\n"),
    ({".env": "MIGRATION=3\n"}, ("run", "--rm", "report"), None, 1),
    ({".env": ""}, ("run", "--rm", "web", "sh", "-c", "exit 7"), None, 7),
    ({}, ("run", "--rm", "-T", "web", "sh", "-c", "echo $ENTERED; tr a b"), "aaa\n", "yes\nbbb\n"),
    (
        {},
        ("run", "--rm", "-u", "7", "-w", "/tmp", "-e", "A=1", "web", "sh", "-c", "echo $(id -u) $PWD $A"),
        None,
        "7 /tmp 1\n",
    ),
    ({}, ("run", "--rm", "--cap-add", "NET_ADMIN", "web", "ip", "link", "set", "lo", "up"), None, 0),
    ({}, ("up", "--wait", "web"), None, None),
    (
        {"release": "two\n", "settings": "second\n", ".env": "COLOUR=blue\nDB=db2\n"},
        ("run", "--rm", "--build", "--quiet-build", "--env-from-file", "more.env", "web", *SHOW),
        None,
        "two second blue yes file\n",
    ),
    ({}, ("exec", "-T", "web", "sh", "-c", "echo $(cat /release) $COLOUR; wget -qO- db"), None, "one red\ndb2\n"),
    ({}, ("run", "--rm", "missing"), None, "refused"),
)
"""The files to write, the command, its input, and its last output or its exit code. None: any output."""


def run_steps(folder, program, environment):
    folder.mkdir()
    for edits, words, given, expected in ((FILES, ("config", "-q"), None, None), *STEPS):
        for name, text in edits.items():
            (folder / name).write_text(text)
        source = {"stdin": subprocess.DEVNULL} if given is None else {"input": given}
        done = subprocess.run(
            [*program, *words], cwd=folder, env=environment, capture_output=True, text=True, timeout=300, **source
        )
        shown = f"{words}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        if expected == "refused":
            assert done.returncode, shown
        elif isinstance(expected, int):
            assert done.returncode == expected, shown
        else:
            # Without buildx, docker compose prints its builds to standard output.
            output = done.stdout.rpartition("Successfully tagged shop-web:latest\n")[2]
            assert (done.returncode, output if expected else None) == (0, expected), shown


def test_the_run_steps_pass_under_docker_compose(tmp_path):
    if not (program := os.environ.get("HIVEMIND_TEST_COMPOSE")):
        pytest.fail("HIVEMIND_TEST_COMPOSE is not set: `scripts/test --soak` sets it where micromamba is installed")
    with Lab(1) as lab:
        words = ["env", "-C", str(tmp_path / "shop"), "DOCKER_HOST=unix:///run/docker.sock", program]
        run_steps(tmp_path / "shop", lab.host(1).argv(words), None)


def test_the_run_steps_pass_under_hivemind(tmp_path):
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        program = [sys.executable, "-m", "hivemind", "compose"]
        run_steps(tmp_path / "shop", program, {**os.environ, **cluster.login_variables(1)})
