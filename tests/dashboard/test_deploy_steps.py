"""Tests the step list and live log of a git deploy, in a terminal and in the dashboard, with a real engine."""

import json
import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from tests.dashboard.conftest import MARKUP
from tests.support.browser import list_accessibility_violations, load, logged_in
from tests.support.cluster import Cluster
from tests.support.git_server import GitServer
from tests.support.images import BUSYBOX_IMAGE
from tests.support.screen import emulate, list_steps, record_at_terminal

pytestmark = [pytest.mark.browser, pytest.mark.docker]

RUN_MS = 120_000
ERROR = "KeyError: 'SECRET_KEY'"
MIGRATE = f"""test -n "$SECRET_KEY" || {{ echo "{ERROR}"; exit 1; }}
echo 'Applying {MARKUP}'
while [ "$SECRET_KEY" = hold ] && [ ! -e /tmp/go ]; do sleep 1; done
"""


@pytest.fixture(scope="module")
def site(docker_host, tmp_path_factory) -> Iterator[tuple[Cluster, GitServer]]:
    folder, options = tmp_path_factory.mktemp("steps"), ("--allowed-targets", "127.0.0.0/8")
    with GitServer(folder) as git, pytest.MonkeyPatch.context() as patch:
        patch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        with Cluster(
            nodes=1, data_dir=folder / "nodes", runtime="docker", docker_host=docker_host, options=options
        ) as cluster:
            yield cluster, git


def push(git, stack, *, build="true", migrate=MIGRATE):
    """Push a project whose build prints 80 lines."""
    release = {"build": ".", "image": stack, "command": ["sh", "/migrate"], "environment": ["SECRET_KEY"]}
    web = {
        "image": stack,
        "command": ["sh", "-c", "trap 'exit 0' TERM; httpd -f -p 80 & wait"],
        "depends_on": {"release": {"condition": "service_completed_successfully"}},
        "x-hivemind": {"routes": [{"domain": f"{stack}.example.com", "port": 80, "tls": "off"}]},
    }
    dockerfile = (
        f"FROM {BUSYBOX_IMAGE}\nCOPY migrate /\nRUN for n in $(seq 80); do echo package $n; done; sleep 2; {build}\n"
    )
    compose = json.dumps({"services": {"release": release, "web": web}})
    git.push("Change the shop", {"compose.yaml": compose, "Dockerfile": dockerfile, "migrate": migrate})


def capture_terminal_lines(cluster, *words, code=0):
    """Return the lines that a command leaves on a terminal, without its warnings, and all that it has shown."""
    returned, output = record_at_terminal(words, cluster.login_variables(1))
    screen = "\n".join(emulate(output))
    print(screen)
    assert returned == code, screen
    return re.sub(r"(?m)^warning: .*\n(  .*\n)*", "", screen).splitlines(), output


def test_a_first_deploy_leaves_a_few_lines_on_a_terminal(site):
    cluster, git = site
    push(git, "good", migrate="true")
    lines, shown = capture_terminal_lines(cluster, "stack", "deploy", "good", "--repository", git.url)
    assert list_steps(lines) == ["✔ Fetch", "✔ Build", "✔ Migrate", "✔ Start", "✔ Check"]
    assert len(lines) <= 12
    assert ("package 80" in shown, "package" in "".join(lines)) == (True, False)
    assert lines[-1].startswith("http://good.example.com")

    lines, _ = capture_terminal_lines(cluster, "pipeline", "trigger", "good/good", "--follow")
    assert (list_steps(lines)[0], lines[-1].startswith("http://good.example.com")) == ("✔ Fetch", True)
    piped = cluster.cli(1, "pipeline", "trigger", "good/good", "--follow").stdout
    assert re.fullmatch(r"clone: .*\ndeploy: CHANGE .*\nrun \S+: success after [^\n]*\n", piped, re.DOTALL), piped

    push(git, "typo", build="echo no such package; exit 2")
    lines, _ = capture_terminal_lines(cluster, "stack", "deploy", "typo", "--repository", git.url, code=1)
    assert list_steps(lines) == ["✔ Fetch", "✘ Build"]
    assert len(lines) <= 25
    assert any(line.endswith(" no such package") for line in lines)


def test_a_build_of_local_files_collapses_and_its_failure_keeps_the_last_lines(site, tmp_path):
    cluster, _ = site
    (tmp_path / "compose.yaml").write_text("services: {web: {build: ., command: [sleep, '600'], init: true}}")
    for end, code, steps in (("exit 2", 1, ["✘ Build"]), ("true", 0, ["✔ Build", "✔ Start", "✔ Check"])):
        (tmp_path / "Dockerfile").write_text(f"FROM {BUSYBOX_IMAGE}\nRUN seq 1000 1080; {end}\n")
        lines, _ = capture_terminal_lines(
            cluster, "stack", "deploy", "local", "-f", str(tmp_path / "compose.yaml"), code=code
        )
        assert list_steps(lines) == steps
        assert len(lines) <= (25 if code else 12)
        assert sum(line.endswith("1079") for line in lines) == code


def test_a_missing_variable_is_set_from_the_failure_and_the_next_deploy_can_be_watched(site, browser):
    cluster, git = site
    push(git, "shop")
    lines, _ = capture_terminal_lines(cluster, "stack", "deploy", "shop", "--repository", git.url, code=1)
    assert list_steps(lines) == ["✔ Fetch", "✔ Build", "✘ Migrate"]
    assert (len(lines) <= 25, lines.count(ERROR)) == (True, 1)

    with logged_in(browser, cluster) as context:
        page = context.new_page()
        load(page, f"{cluster.node(1).url}/stacks/shop")
        panel, dialog = page.locator(".rollout"), page.get_by_role("dialog")
        steps = panel.get_by_role("list", name="Steps", exact=True).get_by_role("listitem")
        names = ("Fetch succeeded", "Build succeeded", "Migrate failed")
        expect(steps).to_have_text([re.compile(rf"{each}\s+\d.* s") for each in names])
        expect(panel).to_contain_text("Not deployed: web.")
        assert not list_accessibility_violations(page)

        panel.get_by_role("button", name="Set SECRET_KEY").click()
        expect(dialog.get_by_role("checkbox", name="Secret")).to_be_checked()
        dialog.get_by_label("SECRET_KEY", exact=True).fill("hold")
        assert not list_accessibility_violations(page)
        dialog.get_by_role("button", name="Save").click()

        expect(panel.get_by_role("log")).to_contain_text(f"Applying {MARKUP}", timeout=RUN_MS)
        expect(panel).to_contain_text("The migration release is running.")
        expect(panel).to_contain_text("web waits for release.")
        expect(page.get_by_text("Deploy of shop failed")).to_have_count(0)
        panel.get_by_text("that this deploy may resolve").click()
        expect(panel).to_contain_text("Deploy 1 failed: the migration release failed: exited with code 1.")
        assert not list_accessibility_violations(page)

        assert cluster.cli(1, "exec", "release", "-n", "shop", "--", "touch", "/tmp/go").returncode in (0, 137)
        expect(panel).to_contain_text("Deploy succeeded", timeout=RUN_MS)

        push(git, "shop", build="sleep 600")
        assert cluster.cli(1, "pipeline", "trigger", "shop/shop").returncode == 0
        expect(panel.get_by_role("log")).to_contain_text("package 80", timeout=RUN_MS)
        expect(panel.locator("[aria-current=step]")).to_contain_text("Build")
        assert not list_accessibility_violations(page)
        panel.get_by_role("button", name="Cancel build").click()
        expect(panel).not_to_contain_text("Build in progress", timeout=RUN_MS)
