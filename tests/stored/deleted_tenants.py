"""Creates two tenants and deletes them, so that their data outlives them.

`first` is deleted with its volumes. Its deployments remain in the cluster, and its recovery point and PostgreSQL
archive in the repository. Its namespace then goes to the tenant `second`. `third` is deleted without its volume.
"""

import json
from collections.abc import Callable
from pathlib import Path

from tests.support.stack_site import write_files

REUSED, ABANDONED = "shop", "attic"
"""The namespaces of `first` and `third`."""
VARIABLE = "a variable of the first tenant"
FILE = "a file of the first tenant"


def create(run: Callable[..., str], folder: Path, postgres_image: str) -> None:
    """Create the tenants and their data with the release's command line `run`."""
    web = {"image": "busybox:local", "restart": "always", "stop_signal": "SIGKILL", "volumes": ["files:/files"]}
    web["command"] = ["sh", "-c", f"echo {FILE} > /files/note; exec sleep 100000"]
    write_files(folder / REUSED, {"compose.yaml": json.dumps({"services": {"web": web}, "volumes": {"files": {}}})})
    run("tenant", "create", "first", REUSED)
    run("stack", "deploy", REUSED, "--file", str(folder / REUSED / "compose.yaml"))
    run("database", "add", "postgres", "--image", postgres_image, "-n", REUSED)
    run("env", "set", f"OWNER={VARIABLE}", "--service", "web", "-n", REUSED)
    run("exec", f"{REUSED}/postgres", "--", "psql", "-U", "postgres", "-c", "CREATE TABLE orders AS SELECT 1")
    run("tenant", "create", "third", ABANDONED)
    run("volume", "create", "boxes", "-n", ABANDONED)


def delete(run: Callable[..., str]) -> None:
    """Delete both tenants, after the stack of `first` has been backed up."""
    run("tenant", "delete", "first", "--cascade", "--volumes", "--yes")
    run("tenant", "create", "second", REUSED)
    run("tenant", "delete", "third", "--cascade", "--yes")
