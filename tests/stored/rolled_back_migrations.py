"""Creates two stacks whose data has a newer schema than their code, because a migrated deploy was rolled back.

Both have the services `migrate` and `web`, which share the volume `data` and use the stack variable `TOKEN`. Like
Alembic, the migration refuses a schema that is newer than its own. Version 1 is live, and the schema is at version 2.
"""

import json
from collections.abc import Callable
from pathlib import Path

from tests.support.program_images import REDIS_IMAGE
from tests.support.stack_site import write_files

MANUAL, AUTOMATIC = STACKS = ("ledger", "journal")
"""`ledger` was rolled back by `rollback`. `journal`, which also has an added Redis, automatically."""


def describe_migration(version: int) -> list[str]:
    """Return the command of the migration, which keeps the version of the schema in a file."""
    return ["sh", "-c", f"! grep -s '[{version + 1}-9]' /data/schema && echo {version} > /data/schema"]


def create(run: Callable[..., str], folder: Path) -> None:
    """Create both stacks. `run` calls the release's command line, and checks the exit code against `status`."""

    def deploy(stack: str, version: int, *, fails: bool = False) -> None:
        common = {"image": "busybox:local", "volumes": ["data:/data"], "stop_signal": "SIGKILL"}
        common["environment"] = {"VERSION": str(version), "TOKEN": "${TOKEN:-none}"}
        web = {"command": ["false"] if fails else ["sleep", "100000"], "restart": "always"}
        web["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        services = {"migrate": {**common, "command": describe_migration(version)}, "web": common | web}
        write_files(folder / stack, {"compose.yaml": json.dumps({"services": services, "volumes": {"data": {}}})})
        run("stack", "deploy", stack, "--file", str(folder / stack / "compose.yaml"), status=int(fails))

    for stack in STACKS:
        deploy(stack, 1)
    run("database", "add", "redis", "--image", REDIS_IMAGE, "-n", AUTOMATIC)
    deploy(MANUAL, 2)
    run("rollback", MANUAL)
    deploy(AUTOMATIC, 2, fails=True)
    for stack in STACKS:
        assert run("exec", f"{stack}/web", "--", "sh", "-c", "echo $VERSION; cat /data/schema").split() == ["1", "2"]
