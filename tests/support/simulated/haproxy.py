"""Stands in for HAProxy, which would outlive its simulated daemon, and follows neither simulated time nor a seed."""

import psutil
import pytest
import trio

from runtime.proxy import driver
from runtime.proxy.haproxy import Haproxy, HaproxyProcesses


def replace_haproxy(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(driver, "Haproxy", _IdleHaproxy)
    patch.setattr(driver, "find_haproxy_binary", lambda: "haproxy")
    patch.setattr(driver, "worker_user", lambda: None)


class _IdleHaproxy(Haproxy):
    """Accepts every configuration and command, gets no requests, and ends with its daemon."""

    _loads = 0

    def is_alive(self) -> bool:
        return self._loads > 0

    async def find_orphans(self) -> list[psutil.Process]:
        return []

    async def processes(self) -> HaproxyProcesses | None:
        await trio.lowlevel.checkpoint()
        return HaproxyProcesses(master=0, reloads=self._loads - 1, failed=False, workers=(0,)) if self._loads else None

    async def ask(self, command: str) -> str:
        await trio.lowlevel.checkpoint()
        return "Server deleted." if " del server " in command else ""

    async def use(self, config: str) -> None:
        await self.save_config(config)
        self._loads += 1

    async def stop(self, *, at_once: bool = False) -> None:
        await trio.lowlevel.checkpoint()
        self._loads = 0
