"""The exception that Quart's test client raises when a WebSocket closes; `args[0]` is the close code."""

try:
    from quart.testing.connections import WebsocketDisconnectError
except ImportError:  # Quart 0.23
    from quart.wrappers.base import ClientDisconnectedError as WebsocketDisconnectError

__all__ = ["WebsocketDisconnectError"]
