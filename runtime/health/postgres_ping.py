"""Ask a PostgreSQL server whether it accepts connections, as `pg_isready` does.

A TCP probe is not enough, because the port is also open during recovery.

Source: PostgreSQL's manual, "Frontend/Backend Protocol", StartupMessage and ErrorResponse.
"""

import struct

import trio

_TIMEOUT_S = 2.0
_PARAMETERS = b"user\0postgres\0application_name\0hivemind\0\0"
_STARTUP = struct.pack("!II", 8 + len(_PARAMETERS), 3 << 16) + _PARAMETERS
_CANNOT_CONNECT_NOW = b"C57P03"
_HEADER_BYTES, _MAX_BYTES = 5, 4096


async def is_rejecting_connections(address: str, port: int, *, is_postgres: bool = False) -> bool:
    """Return whether the server rejects connections because it is starting or recovering.

    Returns False if this node cannot connect, and so cannot tell. A lack of response counts as rejecting only with
    `is_postgres`. Otherwise the port may belong to another program, which would never respond.
    """
    is_connected, response = False, b""
    with (
        trio.move_on_after(_TIMEOUT_S),
        trio.socket.socket(trio.socket.AF_INET6 if ":" in address else trio.socket.AF_INET) as probe,
    ):
        try:
            await probe.connect((address, port))
            is_connected = True
            await probe.send(_STARTUP)
            while not _is_response_complete(response) and (chunk := await probe.recv(_MAX_BYTES)):
                response += chunk
        except OSError:
            return is_connected and is_postgres
    if not response:
        return is_connected and is_postgres
    # Any other error, such as about the role, comes from a server that is up.
    return response.startswith(b"E") and _CANNOT_CONNECT_NOW in response[_HEADER_BYTES:].split(b"\0")


def _is_response_complete(response: bytes) -> bool:
    if len(response) < _HEADER_BYTES:
        return False
    return not response.startswith(b"E") or len(response) > min(_MAX_BYTES, int.from_bytes(response[1:_HEADER_BYTES]))
