"""Tests that projects are loaded as docker compose loads them.

`expected.json` in each folder of projects/ is the output of ``docker compose config --format json`` (version 2), with
FOLDER for the path of the project.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import load

PROJECTS = Path(__file__).parent / "projects"
ENVIRONMENT = {"HOME": "/home/user"}


def load_folder(folder: Path, **options: Any) -> Any:
    files = [folder / name for name in ("compose.yaml", "compose.override.yaml") if (folder / name).exists()]
    return load(files, environment=ENVIRONMENT, **options)


@pytest.mark.parametrize("name", sorted(folder.name for folder in PROJECTS.iterdir()))
def test_a_project_is_loaded_as_by_docker_compose(name: str) -> None:
    folder = PROJECTS / name
    expected = json.loads((folder / "expected.json").read_text().replace("FOLDER", str(folder)))
    project = load_folder(folder)
    assert project.name == expected["name"]
    services = {key: strip_compose_defaults(service) for key, service in project.document["services"].items()}
    assert services == {
        key: strip_compose_defaults(without_escapes(service)) for key, service in expected["services"].items()
    }


def without_escapes(value: Any) -> Any:
    """docker compose writes a dollar sign as ``$$``, so that its output can be loaded again."""
    match value:
        case str():
            return value.replace("$$", "$")
        case dict():
            return {key: without_escapes(item) for key, item in value.items()}
        case list():
            return [without_escapes(item) for item in value]
    return value


def strip_compose_defaults(service: dict[str, Any]) -> dict[str, Any]:
    """Without what docker compose adds: default networks and targets, empty values, and variables without a value."""
    result = {key: value for key, value in service.items() if value not in (None, {}, [])}
    if result.get("networks") == {"default": None}:
        del result["networks"]
    if "environment" in result:
        result["environment"] = {name: value for name, value in result["environment"].items() if value is not None}
    for mount in result.get("secrets", ()):
        mount.setdefault("target", f"/run/secrets/{mount['source']}")
    return result


def write_file(folder: Path, text: str, name: str = "compose.yaml") -> Path:
    file = folder / name
    file.write_text(text)
    return file


def test_labels_are_read_from_label_files(tmp_path: Path) -> None:
    write_file(tmp_path, "team=web\ncom.example.tier: front\n", "one.labels")
    write_file(tmp_path, "owner='ann'\nteam=shop\n", "two.labels")
    text = "services: {a: {image: x, label_file: one.labels}, b: {image: x, label_file: [one.labels, two.labels], "
    project = load([write_file(tmp_path, f"{text} labels: {{owner: bob}}}}}}")])
    assert [service["labels"] for service in project.document["services"].values()] == [
        {"team": "web", "com.example.tier": "front"},
        {"team": "shop", "com.example.tier": "front", "owner": "bob"},
    ]
    with pytest.raises(ComposeError, match=r"services\.a\.label_file: .*none: No such file"):
        load([write_file(tmp_path, "services: {a: {image: x, label_file: none}}")])


def test_values_of_variables_keep_their_text(tmp_path: Path) -> None:
    """docker compose turns `0755` into 493 and `1.10` into 1.1."""
    text = "services: {web: {image: x, environment: {MODE: 0755, PAIR: 22:22, RELEASE: 1.10, FLAG: yes, EMPTY: ''}}}"
    project = load([write_file(tmp_path, text)])
    environment = project.document["services"]["web"]["environment"]
    assert environment == {"MODE": "0755", "PAIR": "22:22", "RELEASE": "1.10", "FLAG": "yes", "EMPTY": ""}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_saved_by_windows_editors_are_loaded(tmp_path: Path, encoding: str) -> None:
    text = "services:\r\n  web:\r\n    image: ${IMAGE}\r\n    environment: {GREETING: grüß}\r\n"
    (tmp_path / "compose.yaml").write_bytes(text.encode(encoding))
    (tmp_path / ".env").write_bytes("IMAGE=nginx\r\n".encode(encoding))
    web = load([tmp_path / "compose.yaml"]).document["services"]["web"]
    assert web == {"image": "nginx", "environment": {"GREETING": "grüß"}}


def test_only_services_of_active_profiles_are_loaded(tmp_path: Path) -> None:
    text = "services: {web: {image: x}, debug: {image: x, profiles: [debug]}, test: {image: x, profiles: [test]}}"
    file = write_file(tmp_path, text)
    assert list(load([file]).document["services"]) == ["web"]
    assert list(load([file], profiles=["debug"]).document["services"]) == ["web", "debug"]
    assert list(load([file], environment={"COMPOSE_PROFILES": "*"}).document["services"]) == ["web", "debug", "test"]


def test_implicit_service_dependencies_are_added(tmp_path: Path) -> None:
    text = """services:
  web: {image: x, links: ["db:mysql", cache], depends_on: {cache: {condition: service_healthy}}}
  vpn: {image: x, network_mode: "service:web", volumes_from: ["db:ro", "container:old"]}
  db: {image: x}
  cache: {image: x}"""
    services = load([write_file(tmp_path, text)]).document["services"]
    used = {"condition": "service_started", "restart": True, "required": True}
    assert services["web"]["depends_on"] == {"db": used, "cache": {"condition": "service_healthy", "required": True}}
    assert services["vpn"]["depends_on"] == {"web": used, "db": {"condition": "service_started", "required": True}}


def test_the_build_context_defaults_to_the_project_folder(tmp_path: Path) -> None:
    files = {
        "compose.yaml": "{include: [lib/compose.yaml], services: {a: {build: {dockerfile: A}}, b: {build: b}}}",
        "override.yaml": "services: {b: {build: {target: test}}}",
        "lib/compose.yaml": "services: {c: {build: {dockerfile: C}}}",
    }
    (tmp_path / "lib").mkdir()
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    services = load([tmp_path / "compose.yaml", tmp_path / "override.yaml"], name="shop").document["services"]
    found = {name: Path(service["build"]["context"]) for name, service in services.items()}
    assert found == {"a": tmp_path, "b": tmp_path / "b", "c": tmp_path / "lib"}


def test_build_arguments_take_their_values_from_variables(tmp_path: Path) -> None:
    project = load([write_file(tmp_path, "services: {web: {build: {args: [A, B=2]}}}")], environment={"A": "1"})
    assert project.document["services"]["web"]["build"]["args"] == {"A": "1", "B": "2"}


def test_the_project_name_comes_from_the_argument_the_environment_or_the_folder(tmp_path: Path) -> None:
    folder = tmp_path / "My Shop_1"
    folder.mkdir()
    file = write_file(folder, "services: {web: {image: x}}")
    assert load([file]).name == "myshop_1"
    assert load([file], environment={"COMPOSE_PROJECT_NAME": "blog"}).name == "blog"
    assert load([file], environment={"COMPOSE_PROJECT_NAME": "blog"}, name="other").name == "other"


def test_missing_variables_are_reported_once(tmp_path: Path) -> None:
    project = load([write_file(tmp_path, "services: {web: {image: 'x:${TAG}', command: '$TAG ${OTHER:-default}'}}")])
    assert project.warnings == ("the variable TAG is not set: it is empty",)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("services: {web: {imagee: x}}", "services.web.imagee: unknown key; did you mean 'image'?"),
        ("services: {web: {image: [x]}}", "services.web.image: expected a text, got a list"),
        ("services: {web: {image: x, ports: ['a:b']}}", "services.web.ports[0]: expected [[IP:]PUBLISHED:]TARGET"),
        ("services: {web: {image: x, ports: ['80-81:80-82']}}", "services.web.ports[0]: the ranges 80-81 and 80-82"),
        ("services: {web: {image: x, privileged: maybe}}", "services.web.privileged: expected true or false"),
        ("services: {web: {image: x, shm_size: 1z}}", "services.web.shm_size: expected a size such as 64m"),
        ("services: {web: {image: x, volumes: ['data:/b:rx']}}", "services.web.volumes[0]: expected ro, rw"),
        ('services: {web: {image: x, command: "a \'b"}}', "services.web.command: expected a closing quotation mark"),
        (
            "services: {web: {image: '${TAG:?set the tag}'}}",
            "services.web.image: the variable TAG is required: set",
        ),
        ("services: {web: {image: '${TAG'}}", "services.web.image: expected ${NAME}"),
        ("services: {web: {image: x}, web: {image: y}}", "line 1: duplicate key 'web'"),
        ("services: {web: {image: x, depends_on: [db]}}", "services.web.depends_on: there is no service 'db'"),
        ("services: {web: {image: x, env_file: none.env}}", "services.web.env_file:"),
        ("services: {web: {extends: web}}", "services.web.extends: extends itself"),
        ("services: {web: {extends: db}}", "has no service 'db'"),
        ("include: [compose.yaml]", "includes itself"),
        ("include: [none.yaml]", "none.yaml: No such file"),
        ("services: [web", ": neither YAML nor JSON: "),
        ("services:\n  web:\n\t image: x", "line 3: expected spaces before the text, got a tab"),
        ("services:\n  web:\n    image:\u00a0x\n    init: true", "line 3: expected a plain space, got a no-break"),
        ("- web", "expected a mapping with `services`"),
        ("a: &a [*a]", "nested too deeply"),
    ],
)
def test_errors_report_the_location_and_the_expected_value(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(ComposeError) as error:
        load([write_file(tmp_path, text)])
    assert message in str(error.value)


def test_nested_yaml_aliases_cannot_exhaust_memory(tmp_path: Path) -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{i}: &a{i} [{', '.join([f'*a{i - 1}'] * 10)}]" for i in range(1, 12)]
    with pytest.raises(ComposeError, match="more than 1,000,000 values"):
        load([write_file(tmp_path, "\n".join(lines))])
