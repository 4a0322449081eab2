"""List, install, remove and rotate the gossip encryption keys of all members, on a user's request.

`membership.key_distribution` sends each change to the members.
"""

import secrets
from collections.abc import Callable, Collection

import trio

from api import deps
from membership import KEY_BYTES, MAX_KEYS, KeyOperation, KeyReport, Membership, fingerprint

ROUND_TIMEOUT_S = 5.0


class GossipKeys:
    """The implementation of `deps.GossipKeys`, through which the API manages gossip keys.

    `removed` returns the nodes that were removed from the cluster. They get no keys, even if gossip still considers
    them alive.
    """

    def __init__(self, membership: Membership, removed: Callable[[], Collection[str]] = tuple) -> None:
        self._removed = removed
        self._membership = membership

    async def list(self) -> deps.MemberKeyrings:
        report = await self._membership.change_keys(
            KeyOperation.LIST, timeout_s=ROUND_TIMEOUT_S, without=self._removed()
        )
        return deps.MemberKeyrings(rings=report.rings, failed=report.failed)

    async def install(self, key: bytes) -> str:
        keys = self._membership.keyring.keys
        if key not in keys and len(keys) >= MAX_KEYS:
            raise deps.KeyRoundRefused(f"a keyring holds at most {MAX_KEYS} keys: remove one first")
        await self._change_on_all_members(KeyOperation.INSTALL, key)
        return fingerprint(key)

    async def use(self, fingerprint: str) -> None:
        await self._change_on_all_members(KeyOperation.USE, self._find_key_by_fingerprint(fingerprint))

    async def remove(self, fingerprint: str) -> None:
        await self._change_on_all_members(KeyOperation.REMOVE, self._find_key_by_fingerprint(fingerprint))

    async def rotate(self) -> str:
        await self._check_members_and_free_key_slot()
        new = secrets.token_bytes(KEY_BYTES)
        old = self._membership.keyring.keys
        # Finish even if the client disconnects, so that no old key is left installed. Each round has its own timeout.
        with trio.CancelScope(shield=True):
            await self.install(new)
            await self._change_on_all_members(KeyOperation.USE, new)
            for key in old:
                await self._change_on_all_members(KeyOperation.REMOVE, key)
        return fingerprint(new)

    async def _check_members_and_free_key_slot(self) -> None:
        """Check that all members respond, and if the keyring is full, remove an unused key.

        Raises KeyRoundIncomplete.

        A rotation that fails halfway leaves its key installed, so repeated failures would block all rotations.
        """
        found = await self.list()
        if found.failed:
            reasons = "; ".join(f"{name}: {reason}" for name, reason in found.failed.items())
            raise deps.KeyRoundIncomplete(f"the gossip key was not replaced, because nodes did not respond: {reasons}")
        keys, used = self._membership.keyring.keys, {ring[0] for ring in found.rings.values()}
        unused = [key for key in keys if fingerprint(key) not in used]
        if len(keys) >= MAX_KEYS and unused:
            await self._change_on_all_members(KeyOperation.REMOVE, unused[-1])

    def _find_key_by_fingerprint(self, wanted: str) -> bytes:
        for key in self._membership.keyring.keys:
            if fingerprint(key) == wanted:
                return key
        raise deps.KeyUnknown(f"there is no gossip key {wanted!r} on this node")

    async def _change_on_all_members(self, operation: KeyOperation, key: bytes) -> None:
        removed = self._removed()
        with trio.CancelScope(shield=True):
            report = await self._membership.change_keys(operation, key, timeout_s=ROUND_TIMEOUT_S, without=removed)
        if not report.complete:
            error = deps.KeyRoundIncomplete if report.begun else deps.KeyRoundRefused
            raise error(_describe_failed_key_change(operation, key, report))


def _describe_failed_key_change(operation: KeyOperation, key: bytes, report: KeyReport) -> str:
    failed = "; ".join(f"{name}: {reason}" for name, reason in report.failed.items())
    done = f", done at {', '.join(report.rings)}" if report.rings else ""
    return f"{operation.name.lower()} of gossip key {fingerprint(key)} failed at {failed}{done}"
