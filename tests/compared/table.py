"""Writes the manual's table of behaviours from the projects: `python -m tests.compared.table`."""

from __future__ import annotations

from pathlib import Path

from tests.compared.project import read_projects

PAGE = Path(__file__).parents[2] / "hivemind/docs/compose-behaviour.md"
_HEAD = """# Behaviour beside docker compose

A test runs the same projects under docker compose and on a cluster of one node. It takes them through a first deploy,
changes, a restart and a power cut, and compares what their containers see and keep. Of {all} behaviours, {same} are the
same. A deploy and `stack diff` state each of the others before anything changes.

`./scripts/test --soak tests/compared` runs the test, and `python -m tests.compared.table` writes this page.
[Compose files](compose.md) has the differences that come with several nodes.
"""


def render_page() -> str:
    text, results = "", []
    for project in read_projects().values():
        text += f"\n## {project.title}\n\n| behaviour | on the cluster |\n| --- | --- |\n"
        for behaviour in (behaviour for step in project.steps for behaviour in step.see):
            results.append(behaviour.difference or "same")
            text += f"| {behaviour.what} | {results[-1]} |\n"
    return _HEAD.format(all=len(results), same=results.count("same")) + text


if __name__ == "__main__":
    PAGE.write_text(render_page())
