"""Commands, queries and routes do not loop over the tables that grow with what users store.

tests/api/test_rows_visited.py counts what requests really visit. This finds the loops on paths that it does not reach.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FOLDERS = ("consensus/apply", "consensus/queries", "api")
BIG = {
    *("apps", "jobs", "runs", "specs", "tasks", "services", "deployments", "volumes", "secrets", "secret_versions"),
    *("config_files", "config_versions", "certificates", "live_copies", "kept_copies", "backup_schedules"),
    *("task_volumes", "app_volumes", "volume_policies", "cluster_images", "network_policies", "pipeline_runs"),
    *("apps_by_domain", "apps_by_service", "task_ids_by_app", "workloads", "task_owners"),
}
ABOUT_ALL = {
    "consensus/apply/certificate.py:cancel_backoffs": "new settings of domains concern all certificates",
    "consensus/apply/clock_correction.py:rewind": "a wrong clock concerns all schedules",
    "consensus/apply/volume_copy_tracking.py:report_reversion": "runs only after a node's disk was put back",
    "consensus/queries/nodes/leave_checks.py:explain_last_node": "runs only if no other node could take the apps",
    "consensus/queries/nodes/leave_checks.py:describe_left_behind": "runs once, when a node leaves",
    "consensus/queries/backups/undo_copies.py:list_surplus": "for the leader's plans, which decide when to ask",
    "consensus/apply/cluster.py:step_ca_rotation": "has all certificates of the earlier CA renewed",
    "consensus/apply/cluster.py:rotate_member_key": "forgets the data keys that no secret uses",
    "consensus/apply/level_backfills.py:_record_hostnames": "runs once, in an upgrade",
    "consensus/apply/host_path_home.py:derive_homes": "runs once, in an upgrade",
    "consensus/apply/overlay_encryption.py:_explain_required": (
        "any network policy may require the overlay's encryption"
    ),
    "consensus/apply/volume_copy_tracking.py:forget_cluster": "runs once, when a backup is restored",
    "consensus/queries/network/certificates.py:list_used_keys": "for the leader's plans, which decide when to ask",
    "consensus/queries/network/certificates.py:map_desired_domains": "likewise",
    "consensus/queries/network/isolation_needs.py:find_unguarded": "runs once, in an upgrade",
    "api/containers/prometheus_discovery.py:find_targets": "lists all targets of Prometheus",
    "api/routes/cluster_images.py:IMAGE": "the order of a list",
    "api/routes/domains.py:DOMAIN": "the order of a list",
    "api/views/domain.py:routes_by_domain": "only when all domains are listed",
    "api/views/node.py:_missing_paths": "runs only for a node that lacks a mounted path",
}
"""The functions whose results or effects are about all rows, with the reason."""


def is_table(node: ast.AST) -> bool:
    if not (isinstance(node, ast.Attribute) and node.attr in BIG):
        return False
    return ast.unparse(node.value).rpartition(".")[2].lstrip("_") in ("state", "before", "after")


def list_loops(tree: ast.AST) -> Iterator[ast.expr]:
    """Yield the expressions over which the code in `tree` iterates."""
    for node in ast.walk(tree):
        match node:
            case ast.For(iter=rows) | ast.comprehension(iter=rows) | ast.Starred(value=rows):
                yield from (rows.body, rows.orelse) if isinstance(rows, ast.IfExp) else (rows,)
            case ast.Call(func=ast.Attribute(value=rows, attr="values" | "items" | "keys")):
                yield rows
            case ast.Call(func=ast.Name(id="sorted" | "list" | "set" | "frozenset" | "dict" | "min" | "max")):
                yield from node.args


def list_scanning(source: str) -> Iterator[str]:
    """Yield the names of the functions, classes and constants in `source` that loop over a big table."""
    for top in ast.parse(source).body:
        if any(map(is_table, list_loops(top))):
            yield ast.unparse(top.targets[0]) if isinstance(top, ast.Assign) else getattr(top, "name", "")


@pytest.mark.slow
def test_only_the_listed_functions_loop_over_big_tables() -> None:
    paths = (path for folder in FOLDERS for path in (ROOT / folder).rglob("*.py"))
    found = {f"{path.relative_to(ROOT)}:{name}" for path in paths for name in list_scanning(path.read_text())}
    assert sorted(found - ABOUT_ALL.keys()) == [], "find the rows by a lookup: see consensus/store/secondary_indexes.py"
    assert sorted(ABOUT_ALL.keys() - found) == [], "remove these from ABOUT_ALL"


def test_each_form_of_loop_is_found() -> None:
    loops = ("[*state.apps]", "sorted(call.state.jobs)", "draft.state.specs.items()", "[x for x in self._state.tasks]")
    assert [list(list_scanning(f"def scan(): {loop}")) for loop in loops] == [["scan"]] * len(loops)
    assert not list(list_scanning("def read(): return key in state.apps and wanted.apps.items()"))
