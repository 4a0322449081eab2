"""Tests that forms change only what the user has changed in a spec, and show the command that does the same."""

import itertools
from typing import Any

import pytest
from playwright.sync_api import Error as PlaywrightError
from playwright.sync_api import Page

from tests.support.waiting import wait_until

pytestmark = pytest.mark.browser

APP: dict[str, Any] = {
    "name": "web",
    "image": "nginx:1.27",
    "args": ["sh", "-c", "echo 'a b'\necho c"],
    "env": {"KEY": "a\nb=c"},
    "ports": [{"container_port": 80, "host_port": 8080, "name": "http"}, {"container_port": 53, "protocol": "udp"}],
    "routes": [{"domain": "shop.test", "path": "/api", "port": "http", "timeout": "5s"}],
    "volumes": [{"name": "data", "mount_path": "/data", "read_only": True, "sub_path": "www"}],
    "secrets": [{"name": "key", "env": "KEY_OF_API"}, {"name": "cert", "target": "/etc/cert", "mode": "0400"}],
    "resources": {"cpu": 0.5, "memory_limit": 1024},
    "health_check": {"http": {"port": 80}, "interval": "5s"},
}
ENV = {"FORMAT": "%d\\n", "PROMPT": "> ", "KEY": "a\r\nb", "LEVEL": "1"}
JOB = {"name": "count", "image": "busybox", "schedule": "@daily"}
MODULES = ["/pages/deploy/spec.js", "/pages/deploy/compose-files.js"]
NEW = ("--name", "a", "--image", "b")

CASES: list[tuple[str, dict[str, Any], dict[str, Any], dict[str, Any], list[str]]] = [
    ("nothing", APP, {}, {}, []),
    ("one field", APP, {"replicas": "3"}, {"replicas": 3}, ["--replicas", "3"]),
    ("an empty field", APP, {"memory": ""}, {"resources": {"cpu": 0.5}}, ["--file", "spec.json"]),
    ("an added line", APP, {"volumes": "data:/data:ro\nlogs:/logs"}, {"volumes": [*APP["volumes"], {"name": "logs", "mount_path": "/logs"}]}, ["--file", "spec.json"]),  # noqa: E501
    ("a variable beside others", {"name": "a", "env": ENV}, {"env": "FORMAT=%d\\n\nPROMPT='> '\nKEY=\"a\\r\\nb\"\nLEVEL=2"}, {"env": {**ENV, "LEVEL": "2"}}, ["--file", "spec.json"]),  # noqa: E501
    ("a pasted .env", {}, {"name": "a", "env": '# mail\nexport A="b c" # d'}, {"name": "a", "env": {"A": "b c"}}, ["--file", "spec.json"]),  # noqa: E501
    ("a new app", {}, {"name": "a", "image": "b", "secrets": "K=s\nt:/t"}, {"name": "a", "image": "b", "secrets": [{"name": "s", "env": "K"}, {"name": "t", "target": "/t"}]}, [*NEW, "--secret", "K=s", "--secret", "t:/t"]),  # noqa: E501
    ("arguments", {}, {"name": "a", "image": "b", "args": "-c 'd e'"}, {"name": "a", "image": "b", "args": ["-c", "d e"]}, [*NEW, "--", "-c", "d e"]),  # noqa: E501
]  # fmt: skip


def load_modules(page: Page) -> None:
    """Loads what the tests import. Chromium may give up: see `load`."""

    def loaded() -> bool:
        try:
            page.evaluate("(paths) => Promise.all(paths.map((path) => import(path))).then(() => {})", MODULES)
        except PlaywrightError:
            page.reload()
            raise
        return True

    wait_until(loaded, 30, "the modules", errors=(PlaywrightError,))


def test_only_changed_fields_change_the_spec(open_page: Any) -> None:
    page = open_page()
    load_modules(page)
    change = """async ([spec, typed]) => {
      const { APP } = await import("/pages/deploy/spec.js");
      const { changedSpec, fieldsOf, flagsOf } = await import("/parts/settings.js");
      const fields = { ...fieldsOf(APP, spec), ...typed };
      return [await changedSpec(APP, spec, fields), flagsOf(APP, spec, fields)];
    }"""
    for name, spec, typed, changes, flags in CASES:
        assert page.evaluate(change, [spec, typed]) == [{**spec, **changes}, flags], name


def test_variables_are_parsed_back_unchanged(open_page: Any) -> None:
    page = open_page()
    load_modules(page)
    read = """async ([env, more]) => {
      const { env: field } = (await import("/pages/deploy/spec.js")).APP;
      return field.read(field.write(env) + more, env);
    }"""
    parts = ["", "a", " ", "#", "$", "$A", "'", '"', "\\", "\n", "\r", "=", "ü"]
    env = {f"V{i}": "".join(each) for i, each in enumerate(itertools.product(parts, repeat=3))} | {"Log:Level": "1"}
    assert page.evaluate(read, [env, ""]) == env
    with pytest.raises(PlaywrightError, match="Environment: line 2: KEY refers to an unset variable"):
        page.evaluate(read, [{}, "\nKEY=pa$word"])


def test_ports_used_only_by_domains_are_added_to_the_spec(open_page: Any) -> None:
    page = open_page()
    load_modules(page)
    change = "async (spec) => (await import('/pages/deploy/spec.js')).withPorts(spec)"
    ports = [{"container_port": 80, "host_port": 8080}]
    routes = [{"domain": "a.test", "port": 80}, {"domain": "b.test", "port": 81}, {"domain": "c.test", "port": "http"}]
    assert page.evaluate(change, {"ports": ports, "routes": routes})["ports"] == [*ports, {"container_port": 81}]
    assert page.evaluate(change, APP) == APP
    with pytest.raises(PlaywrightError, match="expected a container port, as in a"):
        page.evaluate(change, {"routes": [{"domain": "a.test"}]})


def test_errors_are_found_in_the_files(open_page: Any) -> None:
    page = open_page()
    load_modules(page)
    text = "#\nservices:\n  web.1:\n    labels:\n      ports: x\n\n    ports: [x]\n  web:\n    image: a\n  db: {}\n"
    places = {
        "file: compose.yaml: line 4: duplicate key 'a'": ("", 4),
        "file: .env: line 2: expected NAME=VALUE": (".env", 2),
        "file: services.web.env_file: web.env: line 3: expected NAME=VALUE": ("web.env", 3),
        "services.web.1.ports[0]: expected a port": ("", 7),
        "services.web.image: expected a name": ("", 9),
        "services.web.ports: expected a list": ("", 8),
        "services.db.image: missing": ("", 10),
        "volumes.data: external, but there is none": None,
        "no leader": None,
    }
    locate = "async (given) => (await import('/pages/deploy/compose-files.js')).locateError(...given)"
    for message, place in places.items():
        found = page.evaluate(locate, [{"file": text, "files": {"web.env": {}}}, message])
        assert (found and (found["name"], found["line"])) == place, message


def test_events_link_to_existing_pages(open_page: Any) -> None:
    """Events of certificates have their name only, but those of an app in another namespace are there."""
    page = open_page()
    load_modules(page)
    described = "async (event) => (await import('/core/events.js')).described(event).href"
    assert page.evaluate(described, {"type": "certificate_issued", "data": {"name": "shop.test"}}) == "certificates"
    assert page.evaluate(described, {"type": "app_created", "data": {"name": "shop/web"}}) == "apps/web?namespace=shop"


def test_the_git_form_parses_branch_urls_and_reports_errors_by_its_own_fields(open_page: Any) -> None:
    page = open_page()
    load_modules(page)
    module = "(await import('/pages/new-stack/repository.js'))"
    read = f"""async (url) => {{
      const {{ parseBranchPage, splitBranch }} = {module}, found = parseBranchPage(url);
      return found && [found.repository, ...Object.values(splitBranch(found.rest, ["main", "fix/login"]))];
    }}"""
    repository = "https://git.test/ann/shop"
    places = {
        "": None,
        ".git": None,
        "/tree/main": [repository, "main", ""],
        "/-/tree/main/api?ref_type=heads": [repository, "main", "api"],
        "/src/branch/fix/login/apps/web/": [repository, "fix/login", "apps/web"],
    }
    assert {end: page.evaluate(read, repository + end) for end in places} == places
    error = "repository_url: the repository does not exist, or it requires credentials: set repository_secret"
    assert page.evaluate(f"async (error) => {module}.nameFields(error)", error) == (
        "Repository URL: the repository does not exist, or it requires credentials: enter an access token or SSH key"
    )


def test_a_policy_is_formatted_as_text(open_page: Any, cluster: Any) -> None:
    page = open_page("network/policies")
    page.get_by_role("button", name="New policy").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name", exact=True).fill("db")
    dialog.get_by_label("Applies to", exact=True).fill("app=db and tier=back")
    dialog.get_by_label("Allow inbound from").fill("app=web in shop, 10.0.0.0/8 at 5432, 53/udp")
    dialog.get_by_role("button", name="Create").click()
    row = page.get_by_role("row", name="app=web in shop, 10.0.0.0/8 at 5432, 53/udp")
    row.get_by_role("button", name="Edit").click()
    dialog.get_by_role("button", name="Edit as JSON").click()
    dialog.get_by_role("button", name="Save").click()
    row.get_by_role("button", name="Delete").click()
    dialog.get_by_role("button", name="Delete").click()
    page.get_by_text("No network policies yet.").wait_for()
