"""Raw terminal I/O for forwarding the standard streams to another program, on Linux, macOS and Windows."""

import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

INPUT_BYTES = 32 * 1024

if sys.platform == "win32":
    import ctypes
    import io
    import msvcrt
    from contextlib import ExitStack
    from typing import cast

    _UTF_8 = 65001
    _PROCESSED_INPUT, _LINE_INPUT, _ECHO_INPUT, _VIRTUAL_TERMINAL_INPUT = 0x1, 0x2, 0x4, 0x200
    _PROCESSED_OUTPUT, _VIRTUAL_TERMINAL_PROCESSING, _NO_AUTO_RETURN = 0x1, 0x4, 0x8
    _SIZE_POLL_S = 0.25

    @contextmanager
    def configure_terminal(*, raw: bool) -> Iterator[None]:
        """Switch the console to UTF-8 for the block. Raises OSError.

        With `raw`, every key is passed through immediately, including Ctrl-C.
        """
        kernel = ctypes.WinDLL("kernel32", use_last_error=True)
        with ExitStack() as undo:

            def change_mode(descriptor: int, *, on: int, off: int) -> None:
                handle, before = ctypes.c_void_p(msvcrt.get_osfhandle(descriptor)), ctypes.c_ulong()
                if not kernel.GetConsoleMode(handle, ctypes.byref(before)):
                    raise ctypes.WinError(ctypes.get_last_error())
                undo.callback(kernel.SetConsoleMode, handle, before.value)
                if not kernel.SetConsoleMode(handle, before.value & ~off | on):
                    raise ctypes.WinError(ctypes.get_last_error())

            if code_page := kernel.GetConsoleOutputCP():
                kernel.SetConsoleOutputCP(_UTF_8)
                undo.callback(kernel.SetConsoleOutputCP, code_page)
            if raw:
                cooking = _PROCESSED_INPUT | _LINE_INPUT | _ECHO_INPUT
                escapes = _PROCESSED_OUTPUT | _VIRTUAL_TERMINAL_PROCESSING | _NO_AUTO_RETURN
                change_mode(sys.stdin.fileno(), on=_VIRTUAL_TERMINAL_INPUT, off=cooking)
                change_mode(sys.stdout.fileno(), on=escapes, off=0)
            yield

    async def read_input(*, raw: bool) -> bytes:
        """Return the next bytes of standard input, or b"" at EOF. `raw` must match that of `configure_terminal`."""
        # Python's unbuffered stream converts console keys to UTF-8. It treats Ctrl-Z as EOF.
        unbuffered = cast(io.BufferedReader, sys.stdin.buffer).raw
        data = await trio.to_thread.run_sync(unbuffered.read, INPUT_BYTES, abandon_on_cancel=True)
        return data or (b"\x1a" if raw else b"")

    async def watch_terminal_size(on_change: Callable[[], Awaitable[None]]) -> None:
        """Call `on_change` whenever the terminal is resized. This polls, because Windows has no resize signal."""
        size = os.get_terminal_size(sys.stdout.fileno())
        while True:
            await trio.sleep(_SIZE_POLL_S)
            before, size = size, os.get_terminal_size(sys.stdout.fileno())
            if size != before:
                await on_change()

else:
    import termios
    import tty

    @contextmanager
    def configure_terminal(*, raw: bool) -> Iterator[None]:
        """If `raw` is set, put the terminal in raw mode for the block, passing every key through, including Ctrl-C."""
        if not raw:
            yield
            return
        fd = sys.stdin.fileno()
        before = termios.tcgetattr(fd)
        # TCSADRAIN keeps input that was typed ahead.
        tty.setraw(fd, termios.TCSADRAIN)
        try:
            yield
        finally:
            termios.tcsetattr(fd, termios.TCSADRAIN, before)

    async def read_input(*, raw: bool) -> bytes:
        """Return the next bytes of standard input, or b"" at EOF. The wait can be cancelled."""
        fd = sys.stdin.fileno()
        if sys.platform != "linux":
            # On macOS, kqueue rejects some devices, and does not report EOF for a regular file.
            return await trio.to_thread.run_sync(os.read, fd, INPUT_BYTES, abandon_on_cancel=True)
        try:
            await trio.lowlevel.wait_readable(fd)
        except PermissionError:
            # epoll does not support regular files. They are always readable.
            await trio.lowlevel.checkpoint()
        return os.read(fd, INPUT_BYTES)

    async def watch_terminal_size(on_change: Callable[[], Awaitable[None]]) -> None:
        """Call `on_change` whenever the terminal is resized."""
        with trio.open_signal_receiver(signal.SIGWINCH) as signals:
            async for _ in signals:
                await on_change()
