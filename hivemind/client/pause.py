"""The sleep functions that the async and the blocking client use between retries."""

from time import sleep as sync_sleep

from anyio import sleep as async_sleep

__all__ = ["async_sleep", "sync_sleep"]
