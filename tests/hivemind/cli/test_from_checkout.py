"""Tests that the git stack deploy process reads only its checkout and detects the format of the files."""

import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from api.formats.compose.mounts.facts import ProjectFacts, ResolvedMounts
from api.formats.compose.mounts.layout import resolve_homes
from api.formats.detection.formats import detect_format
from api.formats.detection.project_folder import BoundedProjectFolder
from consensus.model.pipeline_stack import PipelineStack
from hivemind.cli.connection.session import Session
from hivemind.deploying.errors import DeployError, ImageNotBuilt
from hivemind.git_deploy_worker.checkout_confinement import ESCAPES_CHECKOUT_MESSAGE, ConfinedCheckout
from hivemind.git_deploy_worker.deploy_by_format import deploy_checkout_and_wait, substitute_variables
from hivemind.git_deploy_worker.main import _describe_error
from runtime.pipelines.deploy_process_protocol import DeployRequest

OUTSIDE = {
    "compose.yaml": "services: {base: {image: private}}",
    "Dockerfile": "FROM private",
    "Chart.yaml": "{apiVersion: v2, name: other, version: 1.0.0}",
    "private.env": "PRIVATE=1",
}
_WEB = "services: {web: {image: x, %s}}"
_CHART = "{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [%s]}"
NAMED = {
    "include": "include: ['DIR/compose.yaml']",
    "include-env": "include: [{path: part.yaml, env_file: 'DIR/private.env'}]",
    "include-folder": "include: [{path: mounting.yaml, project_directory: 'DIR'}]",
    "extends": "services: {web: {extends: {file: 'DIR/compose.yaml', service: base}}}",
    "env_file": _WEB % "env_file: 'DIR/private.env'",
    "optional-env_file": _WEB % "env_file: [{path: 'DIR/private.env', required: false}]",
    "label_file": _WEB % "label_file: 'DIR/private.env'",
    "secret": _WEB % "secrets: [s]" + "\nsecrets: {s: {file: 'DIR/private.env'}}",
    "config": _WEB % "configs: [c]" + "\nconfigs: {c: {file: 'DIR/private.env'}}",
    "context": _WEB % "build: 'DIR'",
    "dockerfile": _WEB % "build: {context: ., dockerfile: 'DIR/Dockerfile'}",
    "named-context": _WEB % "build: {additional_contexts: {other: 'DIR'}}",
    "ssh-key": _WEB % "build: {ssh: ['default=DIR/private.env']}",
    "build-secret": _WEB % "build: {secrets: [s]}" + "\nsecrets: {s: {file: 'DIR/private.env'}}",
    "mounted-file": _WEB % "volumes: ['DIR/private.env:/e:ro']",
    "mounted-folder": _WEB % "volumes: ['DIR:/e']",
}
"""Compose files that name something in the directory DIR."""
WAYS = {"up": "../../outside", "link": "./link", "absolute": "OUTSIDE", "pwd": "${PWD}/../../outside"}
CASES = {
    f"{name}-{way}": {"compose.yaml": text.replace("DIR", directory)}
    for name, text in NAMED.items()
    for way, directory in WAYS.items()
    # An absolute path in a mount is one of the nodes, which the cluster judges by the owner's rights.
    if not (name.startswith("mounted") and way == "absolute")
} | {
    "linked-file": {"compose.yaml": Path("compose.yaml")},
    "linked-override": {"compose.yaml": _WEB % "", "compose.override.yaml": Path("compose.yaml")},
    "linked-env": {"compose.yaml": _WEB % "", ".env": Path("private.env")},
    "chosen-by-env": {".env": "COMPOSE_FILE=../../outside/compose.yaml"},
    "linked-manifest": {"app.yaml": Path("compose.yaml")},
}
"""The files of a stack's folder. A Path is a link to that file outside."""
DEEP_CASES = {
    "link-in-mount": {"compose.yaml": _WEB % "volumes: ['./etc:/etc/x:ro']", "etc/a": Path("private.env")},
    "linked-ignore": {"compose.yaml": _WEB % "build: .", "Dockerfile": "FROM x", ".dockerignore": Path("private.env")},
    "link-in-chart": {"Chart.yaml": _CHART % "", "files/a": Path("private.env")},
    "folder-in-chart": {"Chart.yaml": _CHART % "", "files": Path(".")},
    "dependency": {"Chart.yaml": _CHART % "{name: other, version: 1.0.0, repository: 'file://../../outside'}"},
}
"""Those that no field names, so that only the confinement finds them."""


class RequestAttempted(Exception):
    """The files were read, and a change was about to be sent."""


def resolve_mounts(path, body):
    return msgspec.to_builtins(ResolvedMounts(resolve_homes(msgspec.convert(body, ProjectFacts), {})))


class OfflineSession(Session, frozen=True):
    def ask(self, work, **_):
        if "fetch_all_rows" in work.__qualname__:
            return []
        if "fetch_stack_variables" in work.__qualname__:
            return {"variables": {}}
        if ".resolve." in work.__qualname__:
            return work(SimpleNamespace(post=resolve_mounts))
        raise RequestAttempted


def write_tree(top: Path, cases) -> Path:
    outside, root = top / "outside", top / "checkout"
    outside.mkdir()
    for name, text in OUTSIDE.items():
        (outside / name).write_text(text)
    usual = {"link": Path("."), "part.yaml": _WEB % "", "mounting.yaml": _WEB % "env_file: private.env"}
    for case, files in cases.items():
        for name, content in ({**usual, **files} if "compose.yaml" in files else files).items():
            path = root / case / name
            path.parent.mkdir(parents=True, exist_ok=True)
            if isinstance(content, Path):
                path.symlink_to(outside / content)
            else:
                path.write_text(content.replace("OUTSIDE", str(outside)))
    return root


def try_deploy(root: Path, case: str, **config) -> str:
    """Return the error, or "sent"."""
    config = PipelineStack(path=case, **config)
    request = DeployRequest(stack="shop", config=config, checkout=str(root), scratch="", variables={}, port=0, token="")
    try:
        deploy_checkout_and_wait(OfflineSession("", None, "table"), request)
    except (DeployError, OSError) as error:
        return str(error)
    except RequestAttempted:
        return "sent"
    raise AssertionError("the deploy ended without a request")


@pytest.fixture(autouse=True)
def _keep_directory(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/nonexistent")


def test_no_path_in_a_file_escapes_the_checkout(tmp_path):
    root = write_tree(tmp_path, CASES)
    assert {case: said for case in CASES if ESCAPES_CHECKOUT_MESSAGE not in (said := try_deploy(root, case))} == {}


def test_the_same_files_are_read_if_the_checkout_has_them(tmp_path):
    write_tree(tmp_path, CASES)
    assert {
        case: said for case in CASES if ESCAPES_CHECKOUT_MESSAGE in (said := try_deploy(tmp_path, f"checkout/{case}"))
    } == {}


@pytest.mark.parametrize(
    ("files", "path", "config", "expected"),
    [
        ({"compose.yaml": _WEB % ""}, "shop/link", {}, f"path: {ESCAPES_CHECKOUT_MESSAGE}"),
        (
            {"compose.yaml": _WEB % ""},
            "shop",
            {"files": ["link/compose.yaml"]},
            f"files[0]: {ESCAPES_CHECKOUT_MESSAGE}",
        ),
        ({"compose.yaml": _WEB % ""}, "shop", {"files": ["none.yaml"]}, "has no 'shop/none.yaml'"),
        ({"compose.yaml": _WEB % ""}, "none", {}, "has no directory 'none'"),
        ({"compose.yaml": _WEB % "", "in/a": ""}, "shop/in", {}, "expected compose.yaml, Chart.yaml or manifests"),
        ({"compose.yaml": _WEB % "", "in/a": ""}, "shop/in", {"format": "compose"}, "expected compose.yaml in this"),
        ({"compose.yaml": _WEB % "build: 'https://git.invalid/a.git'"}, "shop", {}, "as a submodule"),
        ({"compose.yaml": _WEB % "volumes: ['~/data:/data']"}, "shop", {}, "`~` is not supported"),
        ({"compose.yaml": _WEB % "volumes: ['/srv/data:/data']"}, "shop", {}, "sent"),
        ({"a.yaml": "kind: Job", ".gitlab-ci.yml": "image: x"}, "shop", {}, "sent"),
    ],
)
def test_folder_contents_are_validated(tmp_path, files, path, config, expected):
    assert expected in try_deploy(write_tree(tmp_path, {"shop": files}), path, **config)


def test_folders_of_an_included_sibling_project_are_not_host_paths(tmp_path):
    from api.formats.compose.loader.loading import load
    from api.formats.compose.loader.local_files import embed_local_files

    files = {
        "shop": {"compose.yaml": "include: [../db/compose.yaml]"},
        "db": {"compose.yaml": _WEB % "volumes: ['./rows:/r']"},
    }
    root = write_tree(tmp_path, files)
    project = ConfinedCheckout(root).confine_project_paths(load([root / "shop/compose.yaml"]), root / "shop")
    (mount,) = embed_local_files(project, root / "shop").document["services"]["web"]["volumes"]
    assert (mount["type"], mount["source"]) == ("volume", "db.rows")


@pytest.mark.parametrize(
    ("files", "named", "expected"),
    [
        ({"docker-compose.yml": "", "Chart.yaml": ""}, [], "compose"),
        ({"Chart.yaml": "", "live.yaml": "services: {}"}, ["live.yaml"], "helm"),
        ({"live.yaml": "# ours\nservices: {}"}, ["live.yaml"], "compose"),
        ({"compose.yaml": "", "live.yaml": "kind: Job\nspec:\n  services: 1"}, ["live.yaml"], "kubernetes"),
        ({"live.yaml": "\ufeffservices: {}"}, ["live.yaml"], "compose"),
        ({"live.json": '{"services":{}}'}, ["live.json"], "compose"),
        ({"live.json": '\n{\n  "x-a": ["\\"{", {}],\n  "include" : [],\n}'}, ["live.json"], "compose"),
        ({"live.json": '{"kind": "Job", "spec": {"a": "}", "services": 1}}'}, ["live.json"], "kubernetes"),
        ({"live.json": '{"kind": "services", "a": "\\"services\\": 1"}'}, ["live.json"], "kubernetes"),
        ({"app.json": '{"kind": "Job"}', "Dockerfile": "", "index.html": ""}, [], "kubernetes"),
        ({"package.json": "{}", "Dockerfile": ""}, [], "dockerfile"),
        ({"package.json": "{}", "job.yaml": "kind: Job"}, [], "dockerfile"),
        ({"openapi.yaml": "openapi: 3.1.0", "main.py": ""}, [], "dockerfile"),
    ],
)
def test_the_format_is_detected_from_the_files(tmp_path, files, named, expected):
    folder = write_tree(tmp_path, {"shop": files}) / "shop"
    assert detect_format(BoundedProjectFolder(folder), [folder / name for name in named]) == expected


def test_the_commit_is_not_substituted_into_scripts_and_variables_override_it():
    container = {"image": "web:${COMMIT}", "env": [{"value": "${BRANCH}"}], "args": ["git checkout ${COMMIT} ${A}"]}
    filled = substitute_variables(container, {"A": "a", "BRANCH": "own"}, {"COMMIT": "abc", "BRANCH": "main"})
    assert filled == {"image": "web:abc", "env": [{"value": "own"}], "args": ["git checkout ${COMMIT} a"]}


def test_a_variable_expands_to_one_string_and_unknown_variables_are_kept():
    document = {"${A}": ["x${A}", "${B} $A", 1]}
    assert substitute_variables(document, {"A": "a\nb: ${A}"}) == {"${A}": ["xa\nb: ${A}", "${B} $A", 1]}


_CONFINED = """
import json, socket, subprocess, sys
from pathlib import Path
from hivemind.git_deploy_worker import sandbox
from tests.hivemind.cli.test_from_checkout import DEEP_CASES, try_deploy

def attempt(work):
    try:
        work()
    except PermissionError:
        return "refused"
    return "done"

top = Path(sys.argv[1])
root, scratch = top / "checkout", top / "scratch"
own, other = (socket.create_server(("127.0.0.1", 0)) for _ in range(2))
program = sandbox._list_program_folders()
sandbox.restrict_by_hook(root, program, scratch, own.getsockname())
said = {case: try_deploy(root, case) for case in DEEP_CASES}
said["hook"] = [
    attempt(lambda: (root / "new").write_text("")),
    attempt(lambda: subprocess.run(["true"])),
    attempt(lambda: socket.socket().connect(other.getsockname())),
    attempt(lambda: socket.socket().connect(own.getsockname())),
    attempt(lambda: (scratch / "new").write_text("")),
]
import ctypes
def open_in_c(path):
    return ctypes.CDLL(None).open(bytes(path), 0) >= 0
before = open_in_c(top / "outside/private.env")
if sandbox.restrict_by_kernel([root], scratch):
    said["kernel"] = [before, open_in_c(top / "outside/private.env"), open_in_c(root / "dependency/Chart.yaml")]
print(json.dumps(said))
"""


@pytest.mark.slow
def test_confinement_also_covers_fields_that_are_not_validated(tmp_path):
    write_tree(tmp_path, DEEP_CASES)
    (tmp_path / "scratch").mkdir()
    command = [sys.executable, "-B", "-c", _CONFINED, str(tmp_path)]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    said = json.loads(done.stdout)
    assert {case: said[case] for case in DEEP_CASES if ESCAPES_CHECKOUT_MESSAGE not in said[case]} == {}
    assert said["hook"] == ["refused", "refused", "refused", "done", "done"]
    if "kernel" not in said:
        pytest.skip("the kernel has no Landlock")
    assert said["kernel"] == [True, False, True]


def test_the_reason_of_a_failed_build_omits_the_output_that_the_log_has():
    error = ImageNotBuilt("web", "step RUN make failed: exited with code 2\ncc: no such file", "see `hivemind build`")
    assert "cc: no such file" in str(error)
    assert _describe_error(error) == "web was not built: step RUN make failed: exited with code 2; see `hivemind build`"
