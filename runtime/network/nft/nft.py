"""Read and change the kernel's nftables: over netlink where `encoding` supports it, otherwise with `nft`."""

import json
import shutil
from collections.abc import Collection, Mapping, Sequence

import trio

from runtime.network.nft import netlink, netlink_encoding
from runtime.network.nft.errors import NftError
from runtime.network.nft.ruleset import TABLE, Command, Family


def apply_or_render_script(commands: Sequence[Command]) -> str | None:
    """Apply `commands` over netlink and return None, or return them as input for nft if they cannot be encoded.

    Blocks. Raises NftError.
    """
    transaction = netlink_encoding.encode_transaction(commands)
    if transaction is not None:
        netlink.apply_transaction(transaction)
        return None
    # A single `json.dumps` of all commands would hold the GIL, and so block the event loop, until it finishes.
    return '{"nftables": [' + ", ".join(json.dumps(command) for command in commands) + "]}"


class Nft:
    """An async interface to Hivemind's nftables tables. All methods raise NftError."""

    async def apply(self, commands: Sequence[Command]) -> None:
        """Apply all commands atomically, in one transaction."""
        script = await trio.to_thread.run_sync(apply_or_render_script, commands)
        if script is not None:
            await self._run(["nft", "-j", "-f", "-"], script)

    async def run_script(self, script: str) -> None:
        """Apply a script in the syntax of nft(8), in one transaction."""
        await self._run(["nft", "-f", "-"], script)

    async def read_generation(self) -> int:
        """Return the ruleset generation, which changes whenever any program changes the kernel's rules."""
        return await trio.to_thread.run_sync(netlink.read_generation)

    async def chains(self) -> frozenset[tuple[str, str]]:
        """Return the family and name of each chain in Hivemind's tables; empty if there is no table."""
        return await trio.to_thread.run_sync(netlink.list_chains, TABLE)

    async def count_rules(self) -> Mapping[tuple[str, str], int]:
        """Count the rules in Hivemind's tables, by family and chain. Empty chains are omitted."""
        return await trio.to_thread.run_sync(netlink.count_rules, TABLE)

    async def count_set_elements(self, family: Family, sets: Collection[str]) -> Mapping[str, int]:
        """Count the elements of each named set or map."""
        return await trio.to_thread.run_sync(netlink.count_set_elements, family.table, TABLE, sets)

    async def read_counters(self, family: Family) -> dict[str, int]:
        """Return the packet count of each named counter."""
        return await trio.to_thread.run_sync(netlink.read_counters, family.table, TABLE)

    async def _run(self, command: Sequence[str], stdin: str = "") -> str:
        if shutil.which(command[0]) is None:
            raise NftError(f"there is no {command[0]} on this machine: install nftables")
        done = await trio.run_process(
            command, stdin=stdin.encode(), capture_stdout=True, capture_stderr=True, check=False
        )
        if done.returncode != 0:
            said = done.stderr.decode(errors="replace").strip()[:500]
            raise NftError(said or f"{command[0]} failed with status {done.returncode}")
        return done.stdout.decode()
