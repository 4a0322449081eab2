"""Tests how project folder mounts become configs, volumes or volume subpaths, with their modes and warnings."""

import json
from functools import partial
from itertools import combinations, product

import msgspec
import pytest

from api.deploy_engine.adapt.mount_downgrade import downgrade_mounts
from api.formats.compose.files import FileAccess
from api.formats.compose.loader.loading import load
from api.formats.compose.loader.local_files import embed_local_files
from api.formats.compose.model import ComposeProject
from api.formats.compose.mounts.layout import resolve_homes
from api.formats.compose.project import translate_project
from api.views.stack import FOLDER_LABEL
from consensus.commands import DeployApp
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.mounts import DataDirectory
from consensus.model.volume import Volume


def write_files(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).mkdir() if name.endswith("/") else (folder / name).write_text(content)


def embed_project_files(folder, services, volumes=None, *, top=None, **options):
    """`services` has the keys of each service, or only its mounts.

    `volumes` are those of an earlier version, each with whether it began as a copy of project files.
    """
    given = {
        name: {"image": "x", **(each if isinstance(each, dict) else {"volumes": each})}
        for name, each in services.items()
    }
    text = json.dumps({"services": given, **(top or {})}).encode()
    project = load([folder / "compose.yaml"], read=lambda path: text if path.suffix == ".yaml" else b"", name="shop")
    unrecorded = {
        name: Volume(name=name, labels={FOLDER_LABEL: "true"} if is_copy else {}, created_at_s=0.0)
        for name, is_copy in (volumes or {}).items()
    }
    return embed_local_files(project, folder, partial(resolve_homes, volumes=unrecorded), **options)


def translate(project):
    wanted = translate_project(msgspec.convert(project.document, ComposeProject, strict=False), "shop")
    assert not wanted.refusals
    return wanted


def map_volume_mounts(project):
    return {
        name: [(mount["source"], mount["volume"].get("subpath", "")) for mount in service["volumes"]]
        for name, service in project.document["services"].items()
    }


@pytest.mark.slow
def test_nested_mounts_share_their_files_whichever_is_writable(tmp_path):
    """All pairs of paths and modes. A second deploy, which finds the volumes of the first, decides alike."""
    write_files(
        tmp_path, {"data/x.conf": "x", "data/uploads/old": "x", "data/uploads/small/a": "x", "data/app.db": "x"}
    )
    paths = ("data", "data/uploads", "data/uploads/small", "data/x.conf", "data/app.db", "data/missing")
    for (outer, inner), modes in product(combinations(paths, 2), product(("ro", "rw"), repeat=2)):
        services = {"a": [f"./{outer}:/m:{modes[0]}"], "b": [f"./{inner}:/m:{modes[1]}"]}
        first = embed_project_files(tmp_path, services)
        found, case = map_volume_mounts(first), (outer, inner, modes)
        keeps_data = modes[0] == "rw" or (modes[1] == "rw" and inner != "data/x.conf")
        if inner.startswith(f"{outer}/") and keeps_data:
            volume = outer.replace("/", ".")
            assert found == {"a": [(volume, "")], "b": [(volume, inner.removeprefix(f"{outer}/"))]}, case
        else:
            assert not {name for name, _ in found["a"]} & {name for name, _ in found["b"]}, case
        assert embed_project_files(tmp_path, services, dict.fromkeys(first.folders, True)).document == first.document, (
            case
        )
        translate(first)


def test_volumes_of_a_stored_stack_stay_in_use(tmp_path):
    write_files(tmp_path, {"data/uploads/old": "x"})
    stored = {"data": False, "data.uploads": False}
    project = embed_project_files(tmp_path, {"a": ["./data:/data"], "b": ["./data/uploads:/in"]}, stored)
    assert map_volume_mounts(project) == {"a": [("data", "")], "b": [("data.uploads", "")]}
    assert not project.warnings


def test_data_stays_in_its_volume_when_the_outer_mount_is_removed(tmp_path):
    write_files(tmp_path, {"data/uploads/old": "x"})
    assert map_volume_mounts(embed_project_files(tmp_path, {"b": ["./data/uploads:/in"]}, {"data": True})) == {
        "b": [("data", "uploads")]
    }


def test_a_symlink_in_a_writable_folder_is_not_treated_as_part_of_it(tmp_path):
    write_files(tmp_path, {"data/a": "x", "real.conf": "x"})
    (tmp_path / "data/x.conf").symlink_to("../real.conf")
    project = embed_project_files(tmp_path, {"a": ["./data:/data", "./data/x.conf:/x.conf:ro"]})
    assert (map_volume_mounts(project), list(project.document["configs"])) == ({"a": [("data", "")]}, ["data.x.conf"])


def test_a_read_only_folder_contains_only_its_own_files(tmp_path):
    files = {"site/a": "x", "site/.gitkeep": "", "site/empty/": "", "site/cache/old": "x", "site/b": "x", "b": "y"}
    write_files(tmp_path, files)
    project = embed_project_files(
        tmp_path, {"a": {"volumes": ["./site:/www:ro", "./b:/www/b:ro"], "tmpfs": "/www/cache"}}
    )
    app = translate(project).apps["a"]
    assert app.data_directories == [DataDirectory(mount_path="/www", empty=[".gitkeep", "b", "empty/"])]
    assert [(mount.name, mount.target) for mount in app.configs] == [("site.a", "/www/a"), ("b", "/www/b")]


@pytest.mark.parametrize(
    ("name", "content", "mode"),
    [("state.db", "x", "rw"), ("acme.json", "", "rw"), ("blob", "\0", "rw"), ("photo", "x" * 900_000, "ro")],
    ids=lambda value: value[:9],
)
def test_a_data_file_gets_a_volume(tmp_path, name, content, mode):
    write_files(tmp_path, {name: content})
    project = embed_project_files(tmp_path, {"a": [f"./{name}:/m:{mode}"]})
    assert (map_volume_mounts(project), project.warnings) == (
        {"a": [(f"{name}.file" + ".ro" * (mode == "ro"), name)]},
        (),
    )


def test_a_large_folder_is_on_all_nodes_only_while_no_service_writes_to_it(tmp_path):
    write_files(tmp_path, {"site/photo": "x" * 900_000, "site/uploads/old": "x"})
    project = embed_project_files(tmp_path, {"a": ["./site:/m:ro"]})
    assert (map_volume_mounts(project), project.folders["site.ro"].on_all_nodes) == ({"a": [("site.ro", "")]}, True)
    for writer in ("./site:/m", "./site/uploads:/m"):
        project = embed_project_files(tmp_path, {"a": ["./site:/m:ro"], "b": [writer]}, volumes={"site.ro": True})
        assert [(name, each.on_all_nodes) for name, each in project.folders.items()] == [("site", False)]


@pytest.mark.parametrize("volume", ["site", "site.ro"])
@pytest.mark.parametrize("copies", [True, False])
def test_a_read_only_folder_keeps_its_volume_without_its_files(tmp_path, volume, copies):
    project = embed_project_files(tmp_path, {"a": ["./site:/m:ro"]}, volumes={volume: True}, copies=copies)
    assert map_volume_mounts(project) == {"a": [(volume, "")]}


@pytest.mark.parametrize(
    ("mode", "suffix", "user", "owner", "warning"),
    [
        ("0755", ":ro", None, None, None),
        ("0600", ":ro", None, 1000, None),
        ("0600", ":ro", "1000:1000", 1000, None),
        ("0600", ":ro", "472", 1000, "only root and uid 1000 can read it; the service runs as 472"),
        ("0644", "", None, 1000, "writes to ./id stay in each container's own copy"),
    ],
)
def test_a_mounted_file_keeps_its_mode_and_gets_a_suitable_owner(tmp_path, mode, suffix, user, owner, warning):
    write_files(tmp_path, {"id": "x"})
    service = {"volumes": [f"./id:/id{suffix}"], **({"user": user} if user else {})}
    project = embed_project_files(
        tmp_path, {"a": service}, get_access=lambda path: FileAccess(mode=mode, uid=1000, gid=1000)
    )
    (mount,) = translate(project).apps["a"].configs
    assert (mount.mode, mount.uid, mount.gid, mount.writable) == (mode, owner, owner, not suffix)
    assert [warning in text for text in project.warnings] == ([True] if warning else [])


@pytest.mark.parametrize("mode", ["0440", "0o440", "440", "288"])
def test_the_mode_and_owner_of_a_secret_are_preserved(tmp_path, mode):
    service = {"secrets": [{"source": "key", "mode": mode, "uid": "103", "gid": "104"}]}
    write_files(tmp_path, {"key": "x"})
    (mount,) = (
        translate(embed_project_files(tmp_path, {"a": service}, top={"secrets": {"key": {"file": "key"}}}))
        .apps["a"]
        .secrets
    )
    assert (mount.mode, mount.uid, mount.gid) == ("0440", 103, 104)


def test_older_nodes_get_none_of_the_new_fields(tmp_path):
    write_files(tmp_path, {"site/a": "x", "x.conf": "x"})
    wanted = translate(embed_project_files(tmp_path, {"a": ["./site:/www:ro", "./x.conf:/x.conf", "./none:/none:ro"]}))
    older = downgrade_mounts(wanted)
    assert [compute_required_feature_level(DeployApp(spec=each.apps["a"])) for each in (wanted, older)] == [4, 3]
    assert "its mounted files are read-only" in str(older.notes[-1])
