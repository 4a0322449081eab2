"""Which parts of the manual a reader follows where, named by their topics in ``hivemind help``.

`test_commands.py` checks that each part with commands is in one group.
"""

import re
from collections.abc import Iterable
from pathlib import Path

from tests.hivemind.manual.parts import write_part
from tests.hivemind.manual.shell import ROOT

PROCESS = (
    "alerts",
    "api",
    "apps",
    "database-dumps",
    "debugging",
    "domains",
    "exports",
    "first-app",
    "health",
    "helm",
    "jobs",
    "kubernetes",
    "machines",
    "monitoring",
    "namespaces",
    "networking",
    "overlay",
    "owners",
    "ports",
    "rollouts",
    "secrets",
    "settings",
    "site-health",
    "storage-pool",
    "tenants",
    "troubleshooting",
    "users",
    "volume-backups",
    "volumes",
)
"""On the process engine, by `tests/integration/test_manual.py`."""
DOCKER = (
    "command-reference",
    "commands",
    "compose",
    "containers",
    "disk-space",
    "git-repositories",
    "git-stacks",
    "images",
    "pipelines",
    "sidecars",
)
"""On a container engine, by `tests/integration/test_manual_on_docker.py`."""
ELSEWHERE = {
    "addresses": "tests/e2e/test_addresses_manual.py",
    "app-login": "tests/dashboard/test_app_login.py",
    "backup-export": "tests/integration/test_lost_server.py",
    "build-settings": "tests/sim/cluster/test_stack_settings.py",
    "catalog": "tests/e2e/test_catalog.py",
    "cloud": "tests/integration/test_cloud.py",
    "compose-mounts": "tests/sim/cluster/test_mount_homes.py",
    "extending": "tests/hivemind/manual/test_checklists.py",
    "image-scanning": "tests/integration/test_image_scans.py",
    "lost-data": "tests/integration/test_lost_data.py",
    "postgres": "tests/e2e/test_postgres_manual.py",
    "postgres-recovery": "tests/e2e/test_postgres_manual.py",
    "postgres-upgrades": "tests/e2e/test_postgres_manual.py",
    "previews": "tests/integration/test_previews.py",
    "single-sign-on": "tests/dashboard/test_single_sign_on.py",
    "second-factor": "tests/integration/test_second_factor.py",
    "service-settings": "tests/sim/cluster/test_field_settings.py",
    "stack-deploys": "tests/sim/cluster/test_database_variables.py",
    "tls": "tests/integration/test_tls.py",
    "undo": "tests/integration/test_dumps.py",
    "volume-snapshots": "tests/integration/test_volume_snapshots.py",
    "volume-copies": "tests/e2e/test_volume_copies.py",
}
"""In the tests of their subjects, which have what they need."""
GUIDE = [
    topic
    for file in sorted((ROOT / "tests").glob("*/test_guide_*.py"))
    for topic in dict.fromkeys(re.findall(r'pages\(\["([\w-]+)"\]\)', file.read_text()))
]
"""The pages of the guide that a test of the guide names."""
EXAMPLES = {
    "domains": "### Example: three A records",
    "machines": "### Example: rebooting a database node",
    "database-dumps": "## Example: dumping and restoring a database",
}
"""Sections in which a machine goes down. `tests/e2e/test_worked_examples.py` follows them, in place of their group."""
MACHINES = ("README", "install", "recovery", "upgrading")
"""On machines with a Debian of their own, by those of `tests/e2e` that use `typed`, and `-m soak`."""
ON_HOSTS = (
    "hivemind admin install-service",
    "hivemind admin reset-password",
    "hivemind admin uninstall-service",
    "hivemind doctor",
    "hivemind leave",
)
"""Commands in the text of any page that are typed there, too."""
PLACEHOLDERS = {
    "alert ack ID": "alert ack node-lost.node-3",
    "cloud networks NAME": "cloud networks hetzner",
    "cloud ssh-keys NAME": "cloud ssh-keys hetzner",
    "job resume NAME": "job resume backup",
    "pipeline create -f pipeline.json": "pipeline create -f pipeline.json -n shop",
    "security-policy update default -f FILE": "security-policy update shop -f policy.yaml",
    "KEY VALUE": "domains.email ann@example.com",
    "[NODE]": "",
    "NODE": "node-3",
    "NAME": "web",
    "APP": "web",
    "ID": "web-1",
    "TOPIC": "volumes",
}
"""What stands in commands of the text → what is typed."""
NOT_TYPED = {
    "./scripts/test": "runs the tests that follow the pages",
    "./scripts/dev": "tests/scripts/test_dev_cluster.py starts that cluster",
    "./scripts/check": "CI runs it before the tests",
    "./scripts/sim": "tests/sim runs the same simulations and histories",
    "hivemind address create 203.0.113.7": "tests/sim/cluster/test_cloud_addresses.py has an account with it",
    "hivemind address rm 203.0.113.7": "as its creation",
    "hivemind database add": "tests/e2e/test_added_databases.py has images of the real servers",
    "hivemind exec -i postgres -n shop": "tests/e2e/test_added_databases.py runs it, as `database info` shows it",
    "hivemind port-forward postgres -n shop": "as the import of a dump",
    "hivemind env set -n shop --expand": "tests/sim/cluster/test_database_variables.py has the databases for it",
    "hivemind env set -n shop --build": "tests/sim/cluster/test_stack_settings.py types it before a first deploy",
    "hivemind set web -n shop --": "tests/sim/cluster/test_field_settings.py types it before a first deploy",
    "hivemind set worker -n shop --extends": "as the settings of web, since no image here has its program",
    "hivemind set cleanup -n shop --extends": "as the worker",
    "hivemind unset web -n shop": "as the commands that it undoes",
    "hivemind unset worker -n shop": "as the commands that it undoes",
    "hivemind volume kept backup 3f9a1c07be42 web-site": "tests/e2e/test_php_and_hugo.py takes it from the alert",
    "hivemind cp - web:/ -n shop": "as the download of a site's files",
    "rm web-site-files.tar.gz": "as the download of a site's files",
    "hivemind volume kept rm 3f9a1c07be42 -n shop": "as the download of a site's files",
    "hivemind login --sso": "tests/dashboard/test_single_sign_on.py does so with a browser",
    "hivemind node add": "tests/e2e/test_cloud_machines.py does so with a machine of its own",
    "hivemind node reboot": "tests/e2e/test_worked_examples.py types it where it reboots a host of the lab",
    "hivemind node rm node-3 --force --rotate-keys": "tests/sim/cluster/test_lock_out.py has a cluster of its own",
    "./scripts/install": "tests/e2e/test_install_from_clone.py does so on a machine of its own",
    ".venv/bin/python -m scripts.bench.growth": "tests/scripts/bench/test_growth.py runs each kind",
    "python3 -m scripts.drill": "tests/e2e/test_volume_copies.py runs it, and cuts the power",
    "uv tool install": "as ./scripts/install",
}
"""Commands that begin so are typed on no page, for these reasons."""


def pages(topics: Iterable[str]) -> list[Path]:
    """A file with the text of each topic, named after it. ``README`` is that of the project."""
    return [ROOT / "README.md" if topic == "README" else write_part(topic) for topic in topics]


def split_example(page: Path) -> tuple[str, str]:
    """Return the text of a page without its section in EXAMPLES, and that section, which is "" if it has none."""
    text = page.read_text()
    if (heading := EXAMPLES.get(page.stem)) is None:
        return text, ""
    level = heading.index(" ")
    found = re.search(rf"^{re.escape(heading)}\n.*?(?=^#{{2,{level}}} |\Z)", text, re.MULTILINE | re.DOTALL)
    assert found is not None, f"{page.name} has no heading {heading!r}"
    return text[: found.start()] + text[found.end() :], found[0]
