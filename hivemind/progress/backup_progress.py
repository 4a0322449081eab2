"""Wait for stack backups, with a progress bar."""

from collections.abc import Mapping
from typing import Any

from consensus.model.sizes_and_durations import format_size
from hivemind.client import ApiError, Client
from hivemind.client.address import path_part
from hivemind.progress.polling import poll_until
from hivemind.terminal.progress import ProgressBar, show_bar


async def wait_for_backups(
    client: Client, numbers: Mapping[str, int], with_state: bool
) -> tuple[list[dict[str, Any]], list[str]]:
    """Wait for the backups, and return each stack's result and all error messages.

    `numbers` and `with_state` come from the response of POST /backups/run.
    """
    results, errors = [], []
    with show_bar("Backing up") as bar:
        for at, (stack, number) in enumerate(numbers.items(), 1):
            title = f"Backing up {stack}" + (f" ({at} of {len(numbers)})" if len(numbers) > 1 else "")
            if (result := await _wait_for_stack_backup(client, stack, number, bar, title)) is None:
                errors.append(f"the backup of {stack} was cancelled, because the stack or the policy has changed")
                continue
            results.append({"stack": stack, **result})
            if result["status"] == "failed":
                errors.append(f"the backup of {stack} failed: {result['message']}")
        if with_state:
            bar.update(0, 100, "Backing up the cluster state", has_counts=True)
            if error := await _wait_for_state_backup(client):
                errors.append(f"the backup of the cluster state failed: {error}")
    return results, errors


async def _wait_for_stack_backup(
    client: Client, stack: str, number: int, bar: ProgressBar, title: str
) -> dict[str, Any] | None:
    result: dict[str, Any] | None = None

    async def look() -> bool:
        nonlocal result
        try:
            item = await client.get(f"/backups/stacks/{path_part(stack)}", consistent="true")
        except ApiError as error:
            if error.status != 404:
                raise
            return True
        if item["last"] is not None and item["last"]["number"] >= number:
            result = item["last"]
        if result is not None or item["status"] not in ("queued", "running"):
            return True
        done, total = item.get("done_bytes") or 0, item.get("total_bytes") or 0
        percent = 100 * done // max(total, 1)
        bar.update(percent, 100, f"{title}: waiting, {item['message']}" if item["message"] else title, has_counts=True)
        if total:
            bar.move(percent, 100, f"{title}: {format_size(done)} of {format_size(total)}")
        return False

    await poll_until(look)
    return result


async def _wait_for_state_backup(client: Client) -> str:
    policy: dict[str, Any] = {}

    async def look() -> bool:
        policy.update(await client.get("/backups/policy", consistent="true"))
        return not policy["state_pending"]

    await poll_until(look)
    return policy["state_error"] or ""
