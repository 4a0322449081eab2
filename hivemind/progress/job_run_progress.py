"""Wait for a job's run to finish."""

import math
from collections.abc import Mapping
from typing import Any

import click

from hivemind.client.address import path_part
from hivemind.deploying.connection import Connection
lazy from hivemind.client import Client
lazy from hivemind.progress.polling import poll_until


def get_newest_run_id(job: Mapping[str, Any]) -> str:
    """Return the id of a job's newest run. Raises click.ClickException if there is none."""
    if job["last_run_id"] is None:
        raise click.ClickException(f"job {job['name']!r} has no runs yet")
    return str(job["last_run_id"])


def wait_for_newest_run(connection: Connection, name: str, timeout_s: float) -> None:
    """Wait for a job's newest run. Raises click.ClickException if it fails or exceeds `timeout_s`."""
    wait_for_run(
        connection,
        name,
        get_newest_run_id(connection.ask(lambda client: client.get(f"/jobs/{path_part(name)}"))),
        timeout_s,
    )


def wait_for_run(connection: Connection, name: str, run_id: str, timeout_s: float = math.inf) -> None:
    """Wait for a run of the job `name`. Raises click.ClickException if it fails or exceeds `timeout_s`."""

    async def work(client: Client) -> dict[str, Any]:
        run: dict[str, Any] = {"finished_at": None}

        async def look() -> bool:
            nonlocal run
            run = await client.get(f"/jobs/{path_part(name)}/runs/{run_id}")
            return run["finished_at"] is not None

        await poll_until(look, timeout_s)
        return run

    run = connection.run(work)
    if run["finished_at"] is None:
        raise click.ClickException(f"run {run_id} has not finished after {timeout_s:g} s")
    if run["status"] != "succeeded":
        raise click.ClickException(f"run {run_id} {run['status']}: {run['message']}")
    click.echo(f"run {run_id} succeeded")
