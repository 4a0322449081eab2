"""Writes the manual's table of the behaviours that differ, from the projects: `python -m tests.compared.table`."""

from pathlib import Path

from tests.compared.project import read_projects

PAGE = Path(__file__).parents[2] / "hivemind/docs/reference/compose-files.md"
_SECTION = """## Compose compatibility

This section lists where a compose project behaves differently than under Docker Compose. For example, a restart creates
new containers, so only the files in volumes survive it.

Of {all} tested behaviours, {same} are the same under Docker Compose and on a one-node cluster. A deploy and
`stack diff` report the others before anything changes. Several nodes add
[more differences](#differences-from-docker-compose).

| Docker Compose | Hivemind |
| --- | --- |
{rows}

### Method

The projects in `tests/compared/projects` run under both, through a deploy, changes, a restart and a power cut:

{projects}

`./scripts/test --soak tests/compared` compares them, and `python -m tests.compared.table` writes this section.
"""


def render_page() -> str:
    """Return the page with a current last section."""
    seen = {each.title: [one for step in each.steps for one in step.see] for each in read_projects().values()}
    behaviours = [behaviour for group in seen.values() for behaviour in group]
    rows = [f"| {each.what} | {each.difference} |" for each in behaviours if each.difference]
    projects = [f"- {title}: {len(group)} behaviours" for title, group in seen.items()]
    return PAGE.read_text().partition(_SECTION.splitlines()[0])[0] + _SECTION.format(
        all=len(behaviours), same=len(behaviours) - len(rows), rows="\n".join(rows), projects="\n".join(projects)
    )


if __name__ == "__main__":
    PAGE.write_text(render_page())
