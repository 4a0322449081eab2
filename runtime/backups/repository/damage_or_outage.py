"""Distinguishes an unreadable object in a backup repository, which is damage, from a store that is down.

Both can produce the same error: EIO comes from a bad sector and from a lost NFS server, and AccessDenied from one
object's ACL and from revoked credentials. An object counts as damaged only if it fails while the key file is readable.
"""

from collections.abc import Awaitable, Callable

from runtime.backups.repository.key_file import KEY_FILE
from runtime.stores.location import Location
from runtime.stores.retries import ReadFailed, StoreUnavailable, are_retries_limited, limit_retries_to_seconds
from runtime.stores.store import ObjectUnreadable, StoreError


async def require_store_reachable(location: Location, error: StoreError) -> None:
    """Raise StoreUnavailable, with the message of `error`, unless the store can return the key file."""
    try:
        with limit_retries_to_seconds():
            await location.open().read_range(KEY_FILE, 0, 1)
    except StoreError:
        raise StoreUnavailable(str(error)) from error


async def read_and_confirm_damage[T](location: Location, read: Callable[[], Awaitable[T]]) -> T:
    """Call `read`, and confirm a failure before reporting it as damage.

    Raises ObjectUnreadable only for a damaged object, and another StoreError otherwise.
    """
    try:
        return await read()
    except (ObjectUnreadable, ReadFailed) as error:
        # A few seconds of server errors say nothing about the object.
        if isinstance(error, ReadFailed) and are_retries_limited():
            raise
        await require_store_reachable(location, error)
    try:
        # An outage may have ended just before the key file was read.
        with limit_retries_to_seconds():
            return await read()
    except ReadFailed as error:
        raise ObjectUnreadable(str(error)) from error
