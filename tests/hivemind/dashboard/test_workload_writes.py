"""Tests that only hivemind/dashboard/static/parts/workloads.js, which saves settings in a stack, changes workload
specs.
"""

import re
from collections.abc import Iterator

import pytest

from tests.hivemind.dashboard.test_dashboard import ROUTES, SCRIPTS

GATEWAY = "/parts/workloads.js"
NO_EDITS = {
    "POST /apps/{app_name}/start",
    "POST /apps/{app_name}/stop",
    "POST /jobs/{name}/trigger",
    "POST /jobs/{name}/suspend",
    "POST /jobs/{name}/resume",
    "POST /jobs/{name}/runs/{run_id}/stop",
    "DELETE /jobs/{name}/runs/{run_id}",
    "POST /deployments/{id}/promote",
    "POST /deployments/{id}/rollback",
}
"""These start, stop or finish something, and change no configuration."""
WORKLOADS = r"/(apps|jobs|scale|deploy|deployments|manifests)\b"
METHODS = {"post": "POST", "put": "PUT", "patch": "PATCH", "del": "DELETE", "replace": "PUT", "Delete": "DELETE"}
ARGUMENT = r"""(`[^`]*`|"[^"]*"|\w+)"""


def list_possible_paths(script: str, expression: str) -> list[str]:
    """Return the paths that an expression can have, with `x` for the parts that are only known at run time."""
    if expression[0] not in '`"':
        found = re.search(rf"\bconst {expression} = {ARGUMENT}", script)
        return list_possible_paths(script, found[1]) if found else ["x"]
    paths = [""]
    for i, part in enumerate(re.split(r"\$\{([^}]*)\}", expression[1:-1])):
        values = (
            [part]
            if i % 2 == 0
            else list_possible_paths(script, part)
            if part.isidentifier()
            else re.findall('"(.*?)"', part)
        )
        paths = [path + value for path in paths for value in values or ["x"]]
    return paths


def list_edits(script: str) -> Iterator[str]:
    """Yield the script's requests that change a spec, and those that might, because their paths are unknown."""
    calls = re.findall(rf"(?<![.\w])(post|put|patch|del|replace)\({ARGUMENT}", script)
    calls += re.findall(rf"(?s)<\$\{{(Delete)\}}.*?path=\$\{{{ARGUMENT}", script)
    for call, expression in calls:
        for path in list_possible_paths(script, expression):
            if re.match(WORKLOADS, path):
                url = path.partition("?")[0].split("/")
                (name,) = {
                    route.name
                    for route in ROUTES.routes
                    if route.method == METHODS[call] and re.sub(r"\{\w+\}", "x", route.path).split("/") == url
                } or {f"{METHODS[call]} {path}"}
                yield from {name} - NO_EDITS
            elif path[0] != "/" and not expression.endswith("Path") and re.search(rf"[`\"]{WORKLOADS}", script):
                yield f"{call}({expression}…)"


def test_no_other_script_writes_an_app_or_a_job() -> None:
    # As it is served, app.js contains all the others.
    scripts = {path: re.sub(r"(?m)^\s*//.*", "", text) for path, text in SCRIPTS.items() if path != "/app.js"}
    found = {path: edits for path, text in scripts.items() if (edits := list(list_edits(text)))}
    assert found.pop(GATEWAY)
    assert found == {}


@pytest.mark.parametrize(
    "script",
    [
        'post("/scale", body)',
        "const path = `/apps/${part(name)}?namespace=${space}`; replace(path, spec)",
        "const path = `/jobs/${part(name)}`; html`<${Delete} name=${name}\n path=${path + query} />`",
        "post(`/apps/${part(name)}/rollback`)",
        "const locate = (name) => `/apps/${name}`; put(locate(name), spec)",
    ],
)
def test_each_kind_of_workload_write_is_detected(script: str) -> None:
    assert list(list_edits(script))
