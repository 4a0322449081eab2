"""Docstrings and the pages for contributors name only pages, files and symbols that the repository has."""

import re
from pathlib import Path

import pytest

from tests.tidy.references import Repository, list_sections, list_unresolved, read_repository
from tests.tidy.sources import PACKAGES, ROOT, lines

PAGES = (*ROOT.glob("*.md"), *ROOT.glob(".github/*.md"), *ROOT.glob("hivemind/docs/**/*.md"))
OTHER_PROJECTS = frozenset({"PROTOCOL.md", "config.md", "task_model.md", "instructions.md"})
"""Public pages of graphql-ws, the OCI image specification and SwarmKit, and those of Dokploy's templates."""
SAMPLE_PAGES = frozenset({"a.md", "cache.md", "day1.md", "home.md", "keynote.md"})
"""Files of the sample sites in tests."""
NOT_OURS = {
    "files and images": """
        api/services/control/control.proto apps/api/main.js consensus.py hivemind/whoami manage.py Next.js
        Node.js x.js
    """,
    "names in other software": """
        bootstrap_expect close_notify Config.Env DefaultLANConfig DefaultMilliCPURequest DefaultWANConfig exec_start
        FileMode importlib.abc.MetaPathFinder loop_info64 map_query MatchesUsingParentResults max_line_size
        SizeOfXLogLongPHD
        Microsoft.Compute parse_mode preexec_fn TimeoutStopSec Version.Index
    """,
    "labels, placeholders and generated names": """
        AuthKeyItem DB_SERVICE_HOST EVENTS_AFTER EXPIRY.TOKEN_ID.SUBJECT hivemind.stack PartialContainerItem TASK_ID.APP
        TASK_NAME.APP
    """,
}
"""What looks like a reference to this repository, and is none."""
CONTRIBUTOR_PAGES = (ROOT / ".github/CONTRIBUTING.md", *sorted((ROOT / "hivemind/docs/internals").glob("*.md")))
_EXAMPLE = re.compile("contact", re.IGNORECASE)
"""The resource type and the field that a reader of extending.md adds."""
_PAGE = re.compile(r"[\w./-]+\.md\b")


@pytest.mark.slow
def test_python_files_cite_only_pages_of_the_repository() -> None:
    pages = OTHER_PROJECTS | SAMPLE_PAGES | {path.name for path in PAGES}
    found = [
        place
        for place, line in lines(*PACKAGES, "scripts", "tests")
        if ".md" in line and any(Path(page).name not in pages for page in _PAGE.findall(line))
    ]
    assert not found, "state the fact in place, or name a page of hivemind/docs: " + ", ".join(found)


@pytest.mark.slow
def test_paths_and_symbols_in_docstrings_and_internals_resolve() -> None:
    repository = read_repository(ROOT, without=Path(__file__))
    texts = [(file, f"{file}:{line}", text) for file, line, text in repository.docstrings]
    for page in CONTRIBUTOR_PAGES:
        file = page.relative_to(ROOT).as_posix()
        texts += [(file, file, section) for section in list_sections(page.read_text())]
    not_ours = {name for names in NOT_OURS.values() for name in names.split()}
    found = [
        f"{place}: {name}: {reason}"
        for file, place, text in texts
        for name, reason in list_unresolved(repository, file, text)
        if name not in not_ours and not (file.endswith("extending.md") and _EXAMPLE.search(name))
    ]
    advice = "Correct these, with paths from the root. Add names of other software to NOT_OURS in this test."
    assert not found, "\n".join([advice, *found])


def test_contributing_lists_every_tidy_file() -> None:
    page = (ROOT / ".github/CONTRIBUTING.md").read_text()
    missing = [path.name for path in sorted(Path(__file__).parent.glob("test_*.py")) if f"`{path.name}`" not in page]
    assert not missing, f"add a row to the table of rules in .github/CONTRIBUTING.md: {missing}"


@pytest.mark.parametrize(
    ("text", "unresolved"),
    [
        ("`api/routes/apps.py`, api/routes and `tests/*.py`", []),
        ("See api/catch_up.py.", ["api/catch_up.py"]),
        ("`api/routes` has `apps.py`", []),
        ("`api/views` has `apps.py`", ["apps.py"]),
        ("`api/routes` and `routes/gone`", ["routes/gone"]),
        ("`deploy` and `App` in `api/routes/apps.py`", ["App"]),
        ("`deploy` of `api/routes`, `deploy` of `api/views`", ["deploy"]),
        ("`api.routes.apps.deploy`, `api.routes.apps.App`", ["api.routes.apps.App"]),
        ("`python -m api.routes.apps`, `python -m api.apps`", ["api.apps"]),
        ("`App.name`, `App.image`, `App.node`", ["App.node"]),
        ("`max_replicas`, `only_in_prose`", ["only_in_prose"]),
        ("```python\nApp(max_replicas=1, min_replicas=1)\n```", ["min_replicas"]),
        ("| `api/` | contents |\n| --- | --- |\n| `routes`, `gone` | `other` |\n", ["api/gone"]),
        ("`Meter`, `App` of `api/parts/state.js`", ["App"]),
        ('`api/views`: import { Meter, hidden } from "../parts/state.js"', ["hidden"]),
    ],
)
def test_unresolved_references_are_found(text: str, unresolved: list[str]) -> None:
    repository = Repository()
    repository.add("api/routes/apps.py", 'from api.views.app import App\ndef deploy(max_replicas):\n "only_in_prose"')
    repository.add("api/views/app.py", "class Named:\n name: str\nclass App(Named):\n image: str")
    repository.add("api/parts/state.js", "export const Meter = 1;\nconst hidden = 2;")
    (section,) = list_sections(text)
    assert [name for name, _ in list_unresolved(repository, "README.md", section)] == unresolved
