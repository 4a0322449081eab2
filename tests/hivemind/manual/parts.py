"""Split the manual into the parts that tests follow independently.

A long page has sections whose examples need a different cluster, or reuse the same names. Each is a part, named by the
topic that redirects to it. The text before a page's first such section is a part, too.
"""

import atexit
import os
import shutil
import tempfile
from functools import cache
from pathlib import Path

from hivemind.manual.markdown import extract_section, parse_markdown
from hivemind.manual.pages import load_redirects
from tests.hivemind.manual.shell import ROOT

SECTIONS = (
    "addresses",
    "alerts",
    "app-login",
    "backing-up",
    "backup-export",
    "backup-repository",
    "build-settings",
    "clones-and-rollbacks",
    "cloud",
    "compose-behaviour",
    "compose-mounts",
    "configuring",
    "containers",
    "dashboard-tour",
    "database-dumps",
    "debugging",
    "deploy-on-push",
    "disaster-recovery",
    "disk-space",
    "durable-responses",
    "exports",
    "faq",
    "first-app",
    "from-kubernetes",
    "getting-alerts",
    "git-repositories",
    "gpus",
    "health",
    "helm",
    "how-it-works",
    "image-scanning",
    "keeping-data",
    "laptop",
    "looking-inside",
    "lost-data",
    "move-in",
    "namespaces",
    "networks-and-clouds",
    "other-languages",
    "overlaps",
    "overlay",
    "owners",
    "people",
    "pipelines",
    "ports",
    "postgres-recovery",
    "postgres-upgrades",
    "previews",
    "public-server",
    "repository-to-site",
    "request-holding",
    "requirements",
    "scheduled-jobs",
    "second-factor",
    "settings",
    "sidecars",
    "single-sign-on",
    "site-health",
    "storage-pool",
    "tenants",
    "tls",
    "undo",
    "updating",
    "using-compose",
    "volume-snapshots",
)
"""The topics of the sections that are parts."""
FILES = {path.stem: path for path in sorted((ROOT / "hivemind/docs").glob("*/*.md"))}


def resolve(topic: str) -> str:
    """Return the ``PAGE`` or ``PAGE#ANCHOR`` of a topic."""
    return load_redirects().get(topic, topic)


def read_part(topic: str) -> str:
    """Return the Markdown of a part, with its title as a heading of level 1."""
    page, _, anchor = resolve(topic).partition("#")
    text = FILES[page].read_text()
    if anchor:
        return extract_section(text, anchor)
    addresses = {resolve(each) for each in SECTIONS}
    starts = (
        token.map[0]
        for token in parse_markdown(text)
        if token.map and token.type == "heading_open" and f"{page}#{token.attrGet('id')}" in addresses
    )
    return "\n".join(text.split("\n")[: next(starts, None)])


@cache
def write_part(topic: str) -> Path:
    """Return a temporary file, named after the topic, with the Markdown of its part."""
    file = _make_folder() / f"{topic}.md"
    file.write_text(read_part(topic))
    return file


@cache
def _make_folder() -> Path:
    folder, pid = Path(tempfile.mkdtemp(prefix="manual-parts-")), os.getpid()

    @atexit.register
    def remove() -> None:
        if os.getpid() == pid:  # Forks inherit the handler.
            shutil.rmtree(folder, ignore_errors=True)

    return folder
