"""The examples of the API guide run in a shell outside the checkout, against real daemons, and print what it shows."""

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.clients.go_toolchain import ROOT, make_environment
from tests.support.typescript import MODULES

pytestmark = [pytest.mark.needs("curl", "jq"), pytest.mark.timeout(900)]
SEPARATOR = "--- next example ---\n"
COMMANDS = {"python": "python -c {}\n", "go": "printf %s {} > main.go\n", "typescript": "printf %s {} > main.mts\n"}


def read_page(topic, heading=None):
    text = (ROOT / f"hivemind/docs/reference/{topic}.md").read_text()
    return text if heading is None else text.split(f"\n## {heading}\n")[1].partition("\n## ")[0]


@pytest.fixture
def follow(three_nodes, admin_token, tmp_path):
    """Runs the examples of a text. A `text` block is the whole output of the example before it."""
    environment = make_environment(tmp_path)
    environment |= {
        # Without -mod=mod, which would repair an incomplete go.mod.
        "GOFLAGS": "-trimpath",
        "PATH": f"{Path(sys.executable).parent}:{environment['PATH']}",
        "HIVEMIND_PASSWORD": three_nodes.admin_password,
        "CHECKOUT": str(ROOT),
        "TOKEN": admin_token,
    }

    def follow(text):
        text = re.sub(r"127\.0\.0\.(\d):", lambda match: f"{three_nodes.node(int(match[1])).address}:", text)
        text = text.replace("nginx:1.30", "hivemind/whoami")
        examples, shown = [], {}
        for language, code in re.findall(
            r"^```(bash|python|go|typescript|text)\n(.*?)^```", text, re.MULTILINE | re.DOTALL
        ):
            if language == "text":
                shown[len(examples) - 1] = code
            else:
                examples.append(code if language == "bash" else COMMANDS[language].format(shlex.quote(code)))
        printed = run_script(f"echo {SEPARATOR}".join(examples), tmp_path, environment).split(SEPARATOR)
        assert shown
        for number, expected in shown.items():
            assert re.fullmatch(re.escape(expected).replace("…", ".+"), printed[number]), printed[number]

    return follow


def run_script(script, folder, environment):
    """Return the output. It goes to a file, because the curl of an endless stream would keep a pipe open."""
    output = folder / "output"
    argv = ["bash", "-euo", "pipefail", "-c", script]
    with (
        output.open("w") as file,
        subprocess.Popen(argv, cwd=folder, env=environment, stdout=file, start_new_session=True) as shell,
    ):
        try:
            assert shell.wait(600) == 0, output.read_text()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    return output.read_text()


def test_the_curl_example_deploys_an_app(follow):
    follow(read_page("api"))


def test_the_events_example_follows_and_resumes(follow):
    follow(read_page("api", "Log in") + read_page("events"))


def test_the_python_client_example_works(follow):
    follow(read_page("api-clients", "Python"))


@pytest.mark.go
def test_the_go_client_works_from_another_module(follow):
    follow(read_page("api-clients", "Go"))


@pytest.mark.typescript
def test_a_generated_typescript_client_lists_deploys_and_scales(follow, tmp_path):
    (tmp_path / "node_modules").symlink_to(MODULES)
    follow(read_page("api-clients", "TypeScript"))


def test_a_generator_accepts_the_document_without_warnings(follow):
    follow(read_page("api-clients", "Generate a client"))
