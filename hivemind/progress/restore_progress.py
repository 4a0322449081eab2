"""Wait for a stack restore, with a progress bar."""

from collections.abc import Mapping
from typing import Any

from consensus.model.sizes_and_durations import format_size
from hivemind.client import Client
from hivemind.client.address import path_part
from hivemind.progress.polling import poll_until
from hivemind.terminal.progress import show_bar


async def watch_restore(client: Client, started: Mapping[str, Any]) -> dict[str, Any]:
    """Wait until the restore `started` has ended, and return its final state."""
    row, title = dict(started), f"Restoring {started['stack']}"
    path = f"/stacks/{path_part(row['stack'])}/restores/{row['number']}"

    async def look() -> bool:
        row.update(await client.get(path))
        if not row["is_final"]:
            done, total = (sum(each[key] for each in row["volumes"]) for key in ("fetched_bytes", "size_bytes"))
            percent = 100 * done // max(total, 1)
            bar.update(percent, 100, f"{title}: {row['message']}", has_counts=True)
            if 0 < done < total:
                bar.move(percent, 100, f"{title}: {format_size(done)} of {format_size(total)}")
        return bool(row["is_final"])

    with show_bar(title) as bar:
        await poll_until(look)
    return row
