"""Tests that `stack deploy` requests are valid for the types of the released daemon."""

import sys
from itertools import product
from types import ModuleType, SimpleNamespace

import msgspec
import pytest
import yaml

from api.formats.compose.files import FileAccess
from hivemind.client.errors import ApiError
from hivemind.deploying.older_node_fallbacks import put_stack_with_fallbacks
from hivemind.deploying.project_files import read_project
from hivemind.progress.events import print_event
from tests.support.cluster import Cluster
from tests.support.released import RELEASES, import_released, released_program, unpack_release

SOURCES = ("./a.conf", "./run.sh", "./site", "./empty", "./missing", "named", "/srv")
OTHERS = {
    "env_file": "a.env",
    "configs": ["a", "script"],
    "secrets": ["a"],
    "tmpfs": ["/tmp:size=1m"],
}


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return unpack_release(tmp_path_factory.mktemp("release"), RELEASES[3], "api/stacks", "consensus")


@pytest.fixture
def released_node(monkeypatch, release):
    """Stands for the client of a released node, and records what that would accept or refuse."""

    def load(name):
        module = ModuleType(f"released_{name}")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec((release / f"api/stacks/{name}.py").read_text(), vars(module))
        return module

    with import_released(release, "consensus"):
        compose, files, bodies = load("compose"), load("files"), []

    async def put(path, body):
        bodies.append(body)
        try:
            msgspec.convert(body["source"], files.ComposeFiles)
            project = msgspec.convert(body["compose"], compose.ComposeProject, strict=False)
            for service in project.services.values():
                known = set(compose.ComposeService.__struct_fields__)
                assert all(key in known or key.startswith("x-") for key in service), service
                msgspec.convert(service, compose.ComposeService, strict=False)
        except msgspec.ValidationError as error:
            raise ApiError(400, "INVALID_REQUEST", str(error)) from None
        return {}

    return SimpleNamespace(put=put, bodies=bodies)


def write_project(folder, volumes, mode=0o644):
    for name in ("site/empty", "empty"):
        (folder / name).mkdir(parents=True, exist_ok=True)
    for name in ("a.conf", "a.env", "run.sh", "site/index.html"):
        (folder / name).write_text("A=1\n")
        (folder / name).chmod(mode | 0o111 if name == "run.sh" else mode)
    document = {
        "name": "shop",
        "services": {"web": {"image": "web:local", "pull_policy": "never", "volumes": volumes, **OTHERS}},
        "volumes": {"named": None},
        "configs": {"a": {"file": "a.conf"}, "script": {"file": "run.sh"}},
        "secrets": {"a": {"file": "a.conf"}},
    }
    (folder / "compose.yaml").write_text(yaml.safe_dump(document))
    return folder / "compose.yaml"


async def deploy_and_count_requests(node, file):
    """Return the number of requests."""
    project, source = read_project(None, [file], (), (), report=print_event)
    node.bodies.clear()
    await put_stack_with_fallbacks(node, "/stacks/shop", {"compose": project.document, "source": source}, print_event)
    return len(node.bodies)


@pytest.mark.slow
async def test_new_fields_are_sent_only_when_set_and_dropped_if_rejected(released_node, tmp_path, capsys):
    for source, suffix, mode in product(SOURCES, (":ro", ""), (0o644, 0o664, 0o600)):
        is_writable_file = source in ("./a.conf", "./run.sh") and not suffix
        requests = await deploy_and_count_requests(
            released_node, write_project(tmp_path, [f"{source}:/mounted{suffix}"], mode)
        )
        assert requests == (2 if is_writable_file or mode != 0o644 else 1), (source, suffix, mode)
        assert ("read-only until the nodes are upgraded" in capsys.readouterr().err) is is_writable_file


async def test_the_owner_of_world_readable_files_is_not_sent(released_node, tmp_path, monkeypatch):
    def read_access(path):
        return FileAccess(mode=f"0{path.stat().st_mode & 0o777:o}", uid=1000, gid=1000)

    monkeypatch.setattr("api.formats.compose.loader.source_files.read_mode_and_owner", read_access)
    assert (
        await deploy_and_count_requests(released_node, write_project(tmp_path, ["./a.conf:/a:ro", "./site:/site:ro"]))
        == 1
    )


@pytest.mark.soak
def test_a_released_daemon_accepts_the_deploy(tmp_path):
    program = released_program(tmp_path / "released", RELEASES[3])
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", program=program, executed=True) as cluster:
        cluster.program = (sys.executable, "-m", "hivemind")  # for the command line; the daemon runs already
        for mode in (0o644, 0o600):
            file = write_project(tmp_path / "shop", ["./a.conf:/etc/a", "./site:/site:ro", "./empty:/empty"], mode)
            done = cluster.cli(1, "stack", "deploy", "-f", str(file), "--detach")
            assert done.returncode == 0, done.stderr
            assert "read-only until the nodes are upgraded" in done.stderr
