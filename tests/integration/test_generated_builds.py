"""Tests deploying projects without a Compose file on a real engine, from git and from a folder."""

import json
import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.cli import command_line
from tests.support.engine_api import EngineApi
from tests.support.frameworks import make_node_project, make_python_project
from tests.support.images import BUSYBOX_IMAGE
from tests.support.program_images import NGINX_IMAGE, nginx_archive
from tests.support.stack_site import Site, open_site, write_files
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.needs("nginx")]

_SERVER = f"FROM {BUSYBOX_IMAGE}\nARG WORD\nRUN echo $WORD > /www/index.html\nEXPOSE 3000\nSTOPSIGNAL SIGKILL\n"


@pytest.fixture(scope="module")
def site(docker_host, tmp_path_factory) -> Iterator[Site]:
    EngineApi(docker_host).load_image(nginx_archive())
    with open_site(docker_host, tmp_path_factory.mktemp("site")) as opened:
        opened.ask("PUT", "/config/builds.static_image", {"value": NGINX_IMAGE})
        yield opened


def run_cli(site: Site, *arguments: str) -> str:
    done = command_line(site.cluster, 1)(*arguments)
    assert done.exit_code == 0, done.output
    return done.output


def exec_in_container(site: Site, stack: str, script: str) -> str:
    done = site.cluster.cli(1, "exec", "-n", stack, "web", "--", "sh", "-c", script)
    return done.stdout + done.stderr


def fetch_from_container(site: Site, stack: str, *paths: str) -> str:
    """Ask the container's own address, which a server on loopback would not answer."""
    return exec_in_container(site, stack, "; ".join(f"wget -qO- http://$(hostname -i):$PORT{path}" for path in paths))


def wait_for_text(site: Site, stack: str, path: str, text: str) -> None:
    wait_until(
        lambda: text in fetch_from_container(site, stack, path),
        60.0,
        lambda: fetch_from_container(site, stack, path) + run_cli(site, "stack", "logs", stack),
    )


def test_plain_html_deploys_from_git_and_serves_no_hidden_files(site):
    hidden = {"page/.env": "PASSWORD=s3cret", "page/.env.production": "A=s3cret", "page/in/.htpasswd": "s3cret"}
    hidden |= {"page/in/form.php": "s3cret", "page/api/go.mod": "s3cret"}
    site.follow("page")
    assert (
        "detected: static site"
        in site.deploy("page", {"page/index.html": "Hello", "page/a.html": "A", **hidden})["log"]
    )
    wait_for_text(site, "page", "/", "Hello")
    answers = fetch_from_container(
        site, "page", "/a", "/.env", "/.env.production", "/in/.htpasswd", "/.git/config", "/in/form.php"
    )
    assert (answers[0], answers.count("404"), "s3cret" in answers) == ("A", 5, False), answers
    assert exec_in_container(site, "page", "id -u; ls -A /srv/site").split() == [
        "1000",
        ".env.production",
        "a.html",
        "in",
        "index.html",
    ]


@pytest.mark.soak
def test_a_dockerfile_gets_all_variables_and_its_release_command_runs_as_a_migration(site):
    site.ask("POST", "/security/secrets/create", {"name": "word", "namespace": "lone", "value": "s3cret-word"})
    site.ask(
        "PATCH",
        "/stacks/lone/settings",
        {"variables": {"WORD": "built", "KEY": {"value": "s3cret-key", "secret": True}}},
    )
    site.follow("lone", secret_variables={"PASSWORD": "word"})
    procfile = "web: httpd -f -p $PORT -h /www\nrelease: test $KEY = s3cret-key && exit %d\n"
    site.deploy("lone", {"lone/Dockerfile": _SERVER, "lone/package.json": "{}", "lone/Procfile": procfile % 0})
    wait_for_text(site, "lone", "/", "built")
    assert exec_in_container(site, "lone", "echo $PORT $KEY $PASSWORD").split() == ["3000", "s3cret-key", "s3cret-word"]
    assert "s3cret-word" not in json.dumps([site.get_app("lone", "web"), site.ask("GET", "/stacks/lone/file")])

    run_cli(site, "env", "set", "-n", "lone", "NEW=1", "PORT=4000")
    assert exec_in_container(site, "lone", "echo $NEW $PORT $PASSWORD").split() == ["1", "4000", "s3cret-word"]
    broken = site.push(
        "lone", {"lone/Procfile": procfile % 3, "lone/Dockerfile": f"{_SERVER}RUN echo new > /www/index.html\n"}
    )
    assert broken["status"] == "failed"
    wait_for_text(site, "lone", "/", "built")


@pytest.mark.soak
def test_variables_replace_the_env_file_and_a_lost_compose_file_replaces_nothing(site):
    site.ask("POST", "/security/secrets/create", {"name": "env", "namespace": "own", "value": "KEY=s3cret-key"})
    site.follow("own", variables_secret="env")
    compose = "services: {web: {build: ., env_file: .env, command: sleep 600}}"
    site.deploy("own", {"own/compose.yaml": compose, "own/Dockerfile": f"{_SERVER}CMD sleep 600\n"})
    assert exec_in_container(site, "own", "echo $KEY").strip() == "s3cret-key"
    assert "--type dockerfile" in site.push("own", {"own/compose.yaml": None})["message"]
    assert "detected: Dockerfile" in run_cli(site, "stack", "deploy", "own", "--type", "dockerfile")


@pytest.mark.soak
def test_a_development_compose_file_gets_a_hint_on_deploying_its_server(site, tmp_path, monkeypatch):
    compose = f"services: {{db: {{image: {BUSYBOX_IMAGE}, command: sleep 600, stop_signal: SIGKILL}}}}"
    server = f"{_SERVER}CMD httpd -f -p 127.0.0.1:$PORT\n"
    write_files(tmp_path / "both", {"compose.yaml": compose, "Dockerfile": server})
    monkeypatch.chdir(tmp_path / "both")
    assert "`hivemind stack deploy both --type dockerfile --prune`" in run_cli(site, "stack", "deploy")
    log = run_cli(site, "stack", "deploy", "both", "--type", "dockerfile", "--prune", "--timeout", "60")
    assert "nothing listens on 3000 in web-1; it listens on no TCP port, or on 127.0.0.1 only" in log, log


@pytest.mark.soak
def test_a_saved_dockerfile_deploys_the_same_site(site, tmp_path, monkeypatch):
    write_files(tmp_path / "saved", {"public/index.html": "Hello", "public/.env": "A=1", ".env": "PORT=8123"})
    monkeypatch.chdir(tmp_path / "saved")
    assert "static site in public/" in run_cli(site, "stack", "deploy")
    run_cli(site, "stack", "dockerfile", "--save")
    assert "detected: Dockerfile" in run_cli(site, "stack", "deploy")
    wait_for_text(site, "saved", "/", "Hello")
    assert exec_in_container(site, "saved", "echo $PORT; ls -A /srv/site").split() == ["8123", "index.html"]


@pytest.mark.soak
@pytest.mark.needs("node", "npm", "npx")
@pytest.mark.parametrize(
    "case",
    [
        *(f"express-{manager}" for manager in ("npm", "pnpm", "yarn", "berry", "bun")),
        *("vite-npm", "next-npm", "django-pip"),
        *(f"fastapi-{manager}" for manager in ("pip", "uv", "poetry", "pdm", "pipenv")),
    ],
)
def test_a_generated_project_deploys_and_an_edit_reinstalls_nothing(site, docker_host, tmp_path, monkeypatch, case):
    framework, manager = case.split("-")
    project = (make_python_project if framework in ("django", "fastapi") else make_node_project)(
        tmp_path, framework, manager
    )
    EngineApi(docker_host).load_image(project.image)
    assert EngineApi(docker_host).has_image(project.name)
    site.ask("PUT", f"/config/builds.{project.language}_image", {"value": project.name})
    monkeypatch.chdir(project.folder)

    assert not is_cached(run_cli(site, "stack", "deploy", case), project.install)
    wait_for_text(site, case, project.path, project.text)
    assert exec_in_container(site, case, "id -u").strip() == "1000"
    assert ":x:1000:" in exec_in_container(site, case, "cat /etc/passwd")

    page = project.folder / project.page
    page.write_text(page.read_text().replace(project.text, f"{project.text} edited"))
    assert is_cached(run_cli(site, "stack", "deploy", case), project.install)
    wait_for_text(site, case, project.path, f"{project.text} edited")
    run_cli(site, "stack", "rm", case)


def test_a_build_gets_secrets_only_on_request_and_logs_none(site, tmp_path, monkeypatch):
    site.ask("PUT", "/config/builds.node_image", {"value": BUSYBOX_IMAGE})
    script = 'test -n "$TOKEN" && echo "got $TOKEN" && mkdir out && echo "$TOKEN" | wc -c > out/index.html'
    write_files(tmp_path / "cms", {"build.sh": script})
    monkeypatch.chdir(tmp_path / "cms")
    run_cli(site, "set", "web", "-n", "cms", "--build-command", "sh build.sh", "--output-folder", "out")
    run_cli(site, "env", "set", "-n", "cms", "--secret", "TOKEN=s3cret-1")
    failed = command_line(site.cluster, 1)("stack", "deploy")
    assert "did not get TOKEN; if it needs one, run `hivemind env set -n cms --build NAME`" in failed.output
    run_cli(site, "env", "set", "-n", "cms", "--build", "TOKEN")
    log = run_cli(site, "stack", "deploy")
    assert ("got ***" in log, "s3cret" in log, fetch_from_container(site, "cms", "/").strip()) == (True, False, "9"), (
        log
    )
    added = run_cli(site, "domain", "add", "http://cms.test", "web", "-n", "cms", "--save")
    assert "web responds to / of cms.test with status 200" in added


@pytest.mark.soak
@pytest.mark.needs("node", "npm", "npx")
def test_settings_and_secrets_deploy_a_workspace_from_git(site, docker_host, tmp_path):
    project, engine = make_node_project(tmp_path, "express", "npm"), EngineApi(docker_host)
    engine.load_image(project.image)
    site.ask("PUT", "/config/builds.node_image", {"value": project.name})
    server = "require('http').createServer((_, r) => r.end(%r + require('fs').readFileSync('built'))).listen(3000)"
    files = {
        "mono/package.json": json.dumps({"workspaces": ["apps/*"], "scripts": {"build": "turbo build"}}),
        "mono/apps/api/package.json": json.dumps({"name": "api", "version": "1.0.0"}),
        "mono/apps/api/main.js": server % "one ",
        "mono/.env": "DEBUG=1",
    }
    site.follow("mono")
    assert "--start-command" in site.push("mono", files)["message"]
    build = "cat <<EOF > built\n${#TOKEN} ${OTHER:-withheld} 'é'\nEOF"
    flags = ("--start-command", "node apps/api/main.js", "--build-command", build, "--ignore-env-file")
    run_cli(site, "set", "web", "-n", "mono", "--install-command", "npm install --no-audit", *flags)
    run_cli(site, "env", "set", "-n", "mono", "--secret", "--build", "TOKEN=s3cret-1")
    run_cli(site, "env", "set", "-n", "mono", "--secret", "OTHER=s3cret-other")

    def deploy(word: str) -> str:
        return site.deploy("mono", {"mono/apps/api/main.js": server % word})["log"]

    assert not is_cached(deploy("two "), "npm install")
    wait_for_text(site, "mono", "/", "two 8 withheld 'é'")
    assert exec_in_container(site, "mono", "echo ${DEBUG:-none}").strip() == "none"
    run_cli(site, "env", "set", "-n", "mono", "OTHER=s3cret-changed")
    assert is_cached(deploy("three "), "npm install")
    assert "next build" in run_cli(site, "env", "set", "-n", "mono", "TOKEN=s3cret-22")
    assert not is_cached(log := deploy("four "), "npm install")
    wait_for_text(site, "mono", "/", "four 9")
    docker = ("docker", "--host", docker_host)
    names = subprocess.check_output([*docker, "images", "--format", "{{.Repository}}:{{.Tag}}"], text=True).split()
    image = next(name for name in names if "mono-web" in name and "<none>" not in name)
    saved = subprocess.check_output([*docker, "save", image])
    assert (b"HIVEMIND_BUILD_SECRETS=" in saved, b"apps/api/main.js" in saved) == (True, True)
    assert (b"s3cret" in saved, "s3cret" in log) == (False, False)

    run_cli(site, "set", "web", "-n", "mono", "--start-command", "node apps/api/main.js --flag")
    deploy("five ")
    assert "build settings: start_command" in run_cli(site, "rollback", "mono", "--stack")
    wait_for_text(site, "mono", "/", "four 9")


def is_cached(log: str, instruction: str) -> bool:
    """Return whether the builder has reused all steps with this text."""
    steps = re.findall(rf"^(?:deploy: )?#\d+ \[.*\] RUN .*{re.escape(instruction)}.*", log, re.MULTILINE)
    assert steps, log
    return all(step.endswith(" CACHED") for step in steps)
