"""Tests which services a rebuild restarts, which secrets it exposes, and what it leaves on disk, on a real engine."""

import json
import os
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from runtime.engine.docker.builds import DockerBuilds
from runtime.engine.docker_api import Docker
from tests.support.cli import command_line
from tests.support.cluster import clean_environment
from tests.support.engine_api import EngineApi
from tests.support.images import BUSYBOX_IMAGE
from tests.support.stack_site import Site, open_site, write_files
from tests.support.unprivileged import UNPRIVILEGED

pytestmark = pytest.mark.docker

_RUNS = {"command": ["sleep", "9999"], "stop_grace_period": "0s"}
_MIB = 1024**2


@pytest.fixture(scope="module")
def site(docker_host: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with open_site(docker_host, tmp_path_factory.mktemp("site")) as opened:
        yield opened


def run_cli(site: Site, *arguments: str) -> str:
    done = command_line(site.cluster, 1)(*arguments)
    assert done.exit_code == 0, done.output
    return done.output


def deploy(site: Site, stack: str, folder: Path, files: dict[str, str]) -> str:
    """Return the log. The stacks whose names begin with git are deployed by a push."""
    if stack.startswith("git"):
        return site.deploy(stack, {f"{stack}/{name}": text for name, text in files.items()})["log"]
    write_files(folder / "project", files)
    return run_cli(site, "stack", "deploy", stack, "-f", str(folder / "project/compose.yaml"))


def read_file(site: Site, stack: str, path: str) -> str:
    done = site.cluster.cli(1, "exec", "-n", stack, "web", "--", "cat", path)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.parametrize("stack", ["monorepo", pytest.param("git-monorepo", marks=pytest.mark.soak)])
def test_an_edit_of_one_service_does_not_restart_another(site: Site, tmp_path: Path, stack: str) -> None:
    def list_containers() -> list[str]:
        return [each["id"] for each in site.get_app(stack, "db")["containers"]]

    services = {
        name: {"build": {"context": ".", "dockerfile": f"{name}/Dockerfile"}, **_RUNS} for name in ("web", "db")
    }
    services["db"]["volumes"] = ["data:/data"]
    files = {"compose.yaml": json.dumps({"services": services, "volumes": {"data": None}})}
    for name in services:
        files |= {f"{name}/code": "1", f"{name}/Dockerfile": f"FROM {BUSYBOX_IMAGE}\nCOPY {name}/code /\n"}
    if stack.startswith("git"):
        site.follow(stack)
    deploy(site, stack, tmp_path, files)
    before = list_containers()
    assert "building" in deploy(site, stack, tmp_path, {"web/code": "2"})
    assert (read_file(site, stack, "/code"), list_containers()) == ("2", before)
    assert "building" not in deploy(site, stack, tmp_path, {"../unrelated": ""})


@pytest.mark.parametrize("stack", ["secret", pytest.param("git-secret", marks=pytest.mark.soak)])
def test_a_secret_reaches_only_its_step(site: Site, docker_host: str, tmp_path: Path, monkeypatch, stack: str) -> None:
    token, engine = secrets.token_hex(10), EngineApi(docker_host)
    mount = f"--mount=type=secret,id=token,required,dst=/{token[:5]}"
    files = {
        "compose.yaml": json.dumps(
            {
                "services": {"web": {"build": {"secrets": ["token"]}, **_RUNS}},
                "secrets": {"token": {"environment": "T"}},
            }
        ),
        "Dockerfile": f"FROM {BUSYBOX_IMAGE}\nRUN {mount} cat /{token[:5]}; wc -c < /{token[:5]} > /length\n",
    }
    if stack.startswith("git"):
        site.ask("POST", "/security/secrets/create", {"name": "given", "namespace": stack, "value": token})
        site.follow(stack, secret_variables={"T": "given"})
    with monkeypatch.context() as patch:
        patch.setenv("T", token)
        log = deploy(site, stack, tmp_path, files)
    assert read_file(site, stack, "/length") == "20"
    assert "***" in log
    assert token not in log
    stored = site.ask("GET", f"/security/secrets?namespace={stack}")["secrets"]
    assert "token" not in [secret["name"] for secret in stored]
    names = (name for image in engine.call("GET", "/images/json") for name in image["RepoTags"] or ())
    image = next(name for name in names if name.endswith(f"/{stack}/{stack}-web:latest"))
    assert token.encode() not in engine.call("GET", f"/images/{image}/get")
    for folder, _, names in os.walk(site.cluster.data_dir):
        for path in (Path(folder, name) for name in names):
            with suppress(FileNotFoundError):
                assert not path.is_file() or token.encode() not in path.read_bytes(), path

    if not stack.startswith("git"):
        # As the preview of a fork: the same files in another namespace, without the variable.
        assert "the build secret is empty" in " ".join(deploy(site, "fork", tmp_path, {}).split())
        assert read_file(site, "fork", "/length") == "0", "the cache gave away a layer that was made with the secret"


@pytest.mark.soak
def test_the_node_fills_secret_variables_and_takes_a_large_argument(site: Site, tmp_path: Path) -> None:
    token, word, stack = secrets.token_hex(10), secrets.token_hex(10), "filled"
    build = {"secrets": ["token"], "args": ["WORD", "LARGE"]}
    services = {"web": {"image": "filled:${VERSION}", "build": build, "mem_limit": "${MEMORY}", **_RUNS}}
    steps = "cat /run/secrets/token | tee /token; echo $WORD ${#LARGE} | tee /arguments"
    files = {
        "compose.yaml": json.dumps({"services": services, "secrets": {"token": {"environment": "TOKEN"}}}),
        "Dockerfile": f"FROM {BUSYBOX_IMAGE}\nARG WORD\nARG LARGE\nRUN --mount=type=secret,id=token {steps}\n",
    }
    run_cli(
        site, "env", "set", "-n", stack, "--secret", f"TOKEN={token}", f"WORD={word}", "VERSION=v1.0", "MEMORY=128m"
    )
    run_cli(site, "env", "set", "-n", stack, f"LARGE={'x' * 100_000}")
    log = " ".join(deploy(site, stack, tmp_path, files).split())
    assert (read_file(site, stack, "/token"), read_file(site, stack, "/arguments")) == (token, f"{word} 100000")
    assert (token in log, word in log) == (False, False)
    assert "WORD stays in the image's history" in log

    run_cli(site, "env", "set", "-n", stack, "WORD=changed")
    deploy(site, stack, tmp_path, {})
    assert read_file(site, stack, "/arguments") == "changed 100000"
    before = [each["id"] for each in site.get_app(stack, "web")["containers"]]
    deploy(site, stack, tmp_path, {})
    assert [each["id"] for each in site.get_app(stack, "web")["containers"]] == before


def test_builds_leave_no_copies_of_their_context(site: Site, docker_host: str, tmp_path: Path) -> None:
    def list_large_records() -> set[str]:
        records = EngineApi(docker_host).call("GET", "/system/df?type=build-cache")["BuildCache"] or ()
        return {each["ID"] for each in records if size <= each["Size"] < size + _MIB}

    # Other tests share the engine, so the records of this one are known by their size.
    size, word = 21 * _MIB, secrets.token_hex(4)
    (tmp_path / "unused").write_bytes(os.urandom(size))
    steps = f"RUN echo {word}\nCOPY release /\nRUN echo release=$(cat /release)"
    (tmp_path / "Dockerfile").write_text(f"FROM {BUSYBOX_IMAGE}\n{steps}\n")
    for number in range(3):
        # The size and the time stay the same, as with two edits within a second.
        (tmp_path / "release").write_text(f"{word}{number}")
        os.utime(tmp_path / "release", (1e9, 1e9))
        log = run_cli(site, "image", "build", "-t", "cached:local", str(tmp_path))
        assert f"release={word}{number}" in log
        assert (f"RUN echo {word} CACHED" in log) == (number > 0)
    assert list_large_records() == set()


@pytest.mark.soak
async def test_the_cache_shrinks_to_its_limit(site: Site, docker_host: str, tmp_path: Path) -> None:
    """Alone, because it takes the cache of other tests."""

    def measure_cache() -> int:
        records = EngineApi(docker_host).call("GET", "/system/df?type=build-cache")["BuildCache"] or ()
        return sum(each["Size"] for each in records if not each["Shared"])

    for number in range(4):
        steps = f"FROM {BUSYBOX_IMAGE} AS a\nRUN head -c 8m /dev/urandom > /{number}; touch /a\n"
        (tmp_path / "Dockerfile").write_text(f"{steps}FROM {BUSYBOX_IMAGE}\nCOPY --from=a /a /\n")
        await trio.to_thread.run_sync(run_cli, site, "image", "build", "-t", "large:local", str(tmp_path))
    assert measure_cache() >= 32 * _MIB
    async with Docker(docker_host) as docker:
        await docker.system.ping()
        await DockerBuilds(docker).prune_build_cache(20 * _MIB)
    assert 8 * _MIB <= measure_cache() <= 20 * _MIB


@pytest.mark.needs("setpriv")
def test_the_image_lacks_an_ignored_unreadable_folder_and_an_ignored_dockerfile(site: Site, tmp_path: Path) -> None:
    files = {
        "compose.yaml": json.dumps({"services": {"web": {"build": ".", **_RUNS}}}),
        "Dockerfile": f"FROM {BUSYBOX_IMAGE}\nCOPY . /app\nRUN ls -A /app > /names\n",
        ".dockerignore": "pgdata\n*.md\n!README.md\nDockerfile\n.dockerignore\n",
        **dict.fromkeys(("pgdata/file", "README.md", "CHANGELOG.md"), ""),
    }
    write_files(tmp_path / "project", files)
    (tmp_path / "project/pgdata").chmod(0)
    command = [*UNPRIVILEGED, *site.cluster.program, "stack", "deploy", "ignored", "-f", "compose.yaml"]
    environment = clean_environment() | site.cluster.login_variables(1)
    done = subprocess.run(command, cwd=tmp_path / "project", env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert read_file(site, "ignored", "/names").split() == ["README.md", "compose.yaml"]
