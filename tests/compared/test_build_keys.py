"""The forms of `build` give the same images under docker compose, from a folder and from git."""

import io
import os
import subprocess
import tarfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from hivemind.deploying.builds import list_builds
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.project_files import read_project
from tests.compared.build_forms import FORMS, IGNORED, KEYS, REFUSED, Form, make_files, name_image
from tests.support import buildx
from tests.support.cli import command_line
from tests.support.engine_api import EngineApi
from tests.support.images import BUSYBOX_IMAGE
from tests.support.stack_site import open_site, write_files

FEW = ("wildcards", "ssh-map", "contexts-folder", "ulimits-both")


def test_each_build_key_has_a_test_case() -> None:
    assert {key for form in FORMS.values() if isinstance(form.build, dict) for key in form.build} == KEYS


def read_warnings(folder: Path, keys: dict[str, object]) -> list[str]:
    write_files(folder, make_files("shop", {"web": Form({"context": "app", **keys}, "")}))
    events: list[object] = []
    project, _ = read_project(None, [folder / "compose.yaml"], (), (), report=events.append, environment={})
    with ExitStack() as clones:
        list_builds(project, clones, events.append)
    return list(map(str, events))


@pytest.mark.parametrize(("keys", "error"), REFUSED.values(), ids=REFUSED)
def test_keys_that_need_privileges_or_the_users_machine_are_rejected(tmp_path: Path, keys, error: str) -> None:
    with pytest.raises(InvalidInput, match=f"services.web.build.*{error}"):
        read_warnings(tmp_path, keys)


@pytest.mark.parametrize("key", IGNORED)
def test_keys_without_effect_get_a_warning(tmp_path: Path, key: str) -> None:
    (warning,) = read_warnings(tmp_path, {key: IGNORED[key]})
    assert f"services.web.build.{key}: " in warning


def select_forms(engine: EngineApi, names) -> dict[str, Form]:
    api = tuple(map(int, engine.call("GET", "/version")["ApiVersion"].split(".")))
    return {name: FORMS[name] for name in names if FORMS[name].since_api <= api}


def read_result(engine: EngineApi, image: str) -> str:
    container = engine.call("POST", "/containers/create", {"Image": image, "Cmd": ["none"]})["Id"]
    try:
        archive = engine.call("GET", f"/containers/{container}/archive?path=/result")
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            text = tar.extractfile("result").read().decode()
    finally:
        engine.call("DELETE", f"/containers/{container}")
    labels = engine.call("GET", f"/images/{image}/json")["Config"].get("Labels") or {}
    return " ".join([*text.split(), *labels.get("word", "").split()])


def check_results(engine: EngineApi, forms: dict[str, Form], ending) -> None:
    names = [name for image in engine.call("GET", "/images/json") for name in image["RepoTags"] or ()]
    images = {form: next(name for name in names if name.endswith(f"{ending(form)}:latest")) for form in forms}
    results = {form: read_result(engine, image) for form, image in images.items()}
    assert results == {name: form.result for name, form in forms.items()}


@pytest.mark.docker
@pytest.mark.buildx
@pytest.mark.soak
@pytest.mark.timeout(900)
def test_docker_compose_builds_each_key(docker_host: str, tmp_path: Path) -> None:
    if not (program := os.environ.get("HIVEMIND_TEST_COMPOSE")):
        pytest.fail("HIVEMIND_TEST_COMPOSE is not set: `scripts/test --soak` sets it where micromamba is installed")
    engine = EngineApi(docker_host)
    assert engine.has_image(BUSYBOX_IMAGE)
    forms = select_forms(engine, FORMS)
    write_files(tmp_path / "project", make_files("compose", forms))
    environment = {"DOCKER_HOST": docker_host, "PATH": os.environ["PATH"], **buildx.install_plugin(tmp_path)}
    done = subprocess.run([program, "build"], cwd=tmp_path / "project", env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    check_results(engine, forms, lambda form: name_image("compose", form))


@pytest.mark.docker
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("stack", "names"),
    [
        ("few", FEW),
        pytest.param("folder", FORMS, marks=pytest.mark.soak),
        pytest.param("git", FORMS, marks=pytest.mark.soak),
    ],
    ids=["few", "folder", "git"],
)
def test_hivemind_builds_each_key(docker_host: str, tmp_path: Path, stack: str, names) -> None:
    engine = EngineApi(docker_host)
    forms = select_forms(engine, names)
    files = make_files(stack, forms)
    with open_site(docker_host, tmp_path) as site:
        if stack == "git":
            site.follow(stack)
            site.deploy(stack, {f"{stack}/{name}": text for name, text in files.items()})
        else:
            write_files(tmp_path / stack, files)
            done = command_line(site.cluster, 1)("stack", "deploy", "-f", str(tmp_path / stack / "compose.yaml"))
            assert done.exit_code == 0, done.output[-3000:]
        check_results(engine, forms, lambda form: f"/{stack}/{name_image(stack, form).replace(':', '--')}")
