"""Finds the recently changed files, and the real test files that a change affects."""

import re
import subprocess
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

RECENT = timedelta(days=1)
"""A clone does not know where a submission began, so a change counts for this long before the last commit."""
TOPICS = {
    "api/auth": "login second_factor single_sign_on deleted_user tenants",
    "api/clients": "clients/",
    "api/deploy_engine": "stack migration readiness rollout",
    "api/events": "events installed_client",
    "api/formats": "stacks charts catalog compared/",
    "api/http": "conformance/ malformed_requests sweep/",
    "api/openapi": "conformance/ clients/",
    "api/restores": "restore lost_ recovery",
    "api/routes": "conformance/ sweep/",
    "api/stacks": "stack",
    "consensus/raft": "faults/ leader_killed power_cut damaged_ all_killed reverted_data_dir joining",
    "consensus/replica": "stored_state damaged_replica mixed_versions",
    "hivemind/alerting": "guide_operating partial_faults site_health",
    "hivemind/backups": "backup lost_server restore",
    "hivemind/certificates": "certificates private_ca api_domain",
    "hivemind/cli": "test_cli guide_ test_manual",
    "hivemind/client": "clients/ installed_client",
    "hivemind/cloud": "cloud",
    "hivemind/cluster": "joining leaving new_machine ca_rotation changed_addresses",
    "hivemind/dashboard": "tests/dashboard/",
    "hivemind/deploying": "stack project_folder",
    "hivemind/docs": "guide manual worked_examples",
    "hivemind/exports": "export traces",
    "hivemind/git_deploy_worker": "git_ previews",
    "hivemind/installation": "install",
    "hivemind/lifecycle": "daemon_life restarts network_changes",
    "hivemind/machine": "host_maintenance host_networks reserve",
    "hivemind/node": "daemon_life failing_parts idle",
    "hivemind/observability": "prometheus traces",
    "hivemind/orchestrator": "test_apps node_loss test_faults rollouts global_apps singletons",
    "hivemind/peer": "test_tls ca_rotation other_nodes",
    "hivemind/reboots": "reboots",
    "hivemind/recovery": "recovery lost_server",
    "hivemind/upgrade": "upgrade",
    "membership": "joining node_loss partial_faults changed_addresses",
    "runtime/addresses": "address",
    "runtime/adoption": "adopt",
    "runtime/backups": "backup dumps restore",
    "runtime/builds": "build built_images base_images php_and_hugo",
    "runtime/data_mounts": "folder mounts host_path",
    "runtime/databases": "postgres database",
    "runtime/engine": "engine container_ sidecars classic_store dead_containerd",
    "runtime/health": "readiness site_health wrong_ports",
    "runtime/images": "image",
    "runtime/logs": "log_",
    "runtime/network": "network overlay ports bridge_ names load_balancing transports policy_table",
    "runtime/pipelines": "pipelines git_ previews",
    "runtime/proxy": "domain traefik client_addresses",
    "runtime/registry": "cluster_images private_images dropped_digests",
    "runtime/scanning": "image_scans",
    "runtime/tasks": "test_apps restarts secrets_in_containers",
    "runtime/volumes": "volume pool folder layer_data one_writer",
    "scripts": "tests/scripts/",
}
"""Source folder → parts of the paths of the test files that drive its code from outside, without importing it."""


def read_commit_time(root: Path) -> datetime:
    return datetime.fromtimestamp(int(_run_git(root, "log", "-1", "--format=%ct")[0]), UTC)


def list_changes(root: Path) -> list[str]:
    """Return the uncommitted files and those of the `RECENT` commits, the newest first."""
    since = (read_commit_time(root) - RECENT).isoformat()
    files = [
        *_run_git(root, "ls-files", "--others", "--exclude-standard"),
        *_run_git(root, "diff", "--name-only", "HEAD"),
        # A merge counts with all that it brings, however old its commits are.
        *_run_git(root, "log", "--first-parent", f"--since={since}", "--name-only", "--format="),
    ]
    return list(dict.fromkeys(filter(None, files)))


def list_affected(changes: Iterable[str], texts: Mapping[str, str]) -> list[str]:
    """Return the test files that the changes affect: the changed ones, and then those of each other change in turn.

    Args:
        texts: the source of each real test file.
    """
    changes = list(changes)
    importers: dict[str, list[str]] = {}
    for file, text in texts.items():
        for module in re.findall(r"^from ([\w.]+) import ", text, re.MULTILINE):
            importers.setdefault(f"{module.replace('.', '/')}.py", []).append(file)
    affected = [change for change in changes if change in texts]
    for change in changes:
        affected += importers.get(change, [])
        parts = _list_path_parts(change)
        affected += [file for file in texts if any(part in file for part in parts)]
    return list(dict.fromkeys(affected))


def _list_path_parts(change: str) -> list[str]:
    """Return texts of which the path of an affected test file contains one."""
    folder, _, name = change.rpartition("/")
    if folder.startswith("tests/") and name == "conftest.py":
        return [f"{folder}/"]
    # The tests mirror the source tree.
    parts = [f"tests/{folder}/test_"]
    for source, words in TOPICS.items():
        if change.startswith(f"{source}/"):
            parts += words.split()
    return parts


def _run_git(root: Path, *arguments: str) -> list[str]:
    return subprocess.run(
        ["git", *arguments], cwd=root, stdout=subprocess.PIPE, text=True, check=True
    ).stdout.splitlines()
