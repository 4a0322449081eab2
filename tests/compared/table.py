"""Writes the manual's table of the behaviours that differ, from the projects: `python -m tests.compared.table`."""

from __future__ import annotations

from pathlib import Path

from tests.compared.project import read_projects

PAGE = Path(__file__).parents[2] / "hivemind/docs/reference/compose-behaviour.md"
_PAGE = """# Behaviour beside docker compose

Of {all} behaviours that were compared, {same} are the same under docker compose and on a cluster of one node. These are
the others. A deploy and `stack diff` state each of them before anything changes.

| what works under docker compose | on the cluster |
| --- | --- |
{rows}

[Compose files](compose.md#differences-from-docker-compose) has the differences that come with several nodes.

## Method

The same projects run under both, through a first deploy, changes, a restart and a power cut. A test compares what their
containers see and keep. The projects are in `tests/compared/projects`, and name each behaviour:

{projects}

`./scripts/test --soak tests/compared` runs the test, and `python -m tests.compared.table` writes this page.
"""


def render_page() -> str:
    seen = {each.title: [one for step in each.steps for one in step.see] for each in read_projects().values()}
    behaviours = [behaviour for group in seen.values() for behaviour in group]
    rows = [f"| {each.what} | {each.difference} |" for each in behaviours if each.difference]
    projects = [f"- {title}: {len(group)} behaviours" for title, group in seen.items()]
    return _PAGE.format(
        all=len(behaviours), same=len(behaviours) - len(rows), rows="\n".join(rows), projects="\n".join(projects)
    )


if __name__ == "__main__":
    PAGE.write_text(render_page())
