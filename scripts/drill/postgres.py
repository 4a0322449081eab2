"""A client for simple queries in version 3 of PostgreSQL's protocol (PostgreSQL 15 documentation, chapter 55)."""

import base64
import hashlib
import hmac
import secrets
import socket
import struct

_VERSION = 3 << 16
_ACCEPTED, _SASL, _SASL_CONTINUE, _SASL_FINAL = 0, 10, 11, 12


class Refused(Exception):
    """The server answered with an error."""


class Connection:
    """A session of the user `postgres`. All methods raise OSError if the connection fails, and Refused.

    Args:
        timeout_s: for each answer.
        connect_s: for the TCP handshake; by default `timeout_s`.
    """

    def __init__(
        self, address: str, port: int, *, password: str = "", timeout_s: float = 5.0, connect_s: float | None = None
    ) -> None:
        self._socket = socket.create_connection((address, port), timeout=connect_s or timeout_s)
        self._socket.settimeout(timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._file = self._socket.makefile("rb")
        try:
            self._send(b"", struct.pack("!i", _VERSION) + b"user\0postgres\0database\0postgres\0\0")
            self._log_in(password)
            self._read_rows()
        except BaseException:
            self.close()
            raise

    def query(self, text: str) -> list[str]:
        """Run a query to its end, and return the first column of each row."""
        self._send(b"Q", text.encode() + b"\0")
        return self._read_rows()

    def close(self) -> None:
        self._file.close()
        self._socket.close()

    def _log_in(self, password: str) -> None:
        """Answer the server's challenge, if it has one, by SCRAM-SHA-256 (RFC 5802)."""
        if self._read_challenge(_ACCEPTED, _SASL) == b"":
            return
        first = f"n=,r={secrets.token_hex(16)}"
        self._send(b"p", b"SCRAM-SHA-256\0" + struct.pack("!i", len(first) + 3) + f"n,,{first}".encode())
        challenge = self._read_challenge(_SASL_CONTINUE).decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac("sha256", password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
        key = hmac.digest(salted, b"Client Key", "sha256")
        final = f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
        proof = bytes(one ^ other for one, other in zip(key, signature, strict=True))
        self._send(b"p", f"{final},p=".encode() + base64.b64encode(proof))
        self._read_challenge(_SASL_FINAL)
        self._read_challenge(_ACCEPTED)

    def _read_challenge(self, *expected: int) -> bytes:
        kind, body = self._receive()
        if kind != b"R" or int.from_bytes(body[:4], "big") not in expected:
            raise Refused(_decode_error(body) if kind == b"E" else "expected a login by SCRAM-SHA-256")
        return body[4:]

    def _read_rows(self) -> list[str]:
        rows, problem = [], None
        while True:
            kind, body = self._receive()
            match kind:
                case b"D":
                    size = struct.unpack("!i", body[2:6])[0]
                    rows.append(body[6 : 6 + size].decode())
                case b"E":
                    problem = _decode_error(body)
                    if b"FATAL" in body:
                        raise Refused(problem)
                case b"Z":
                    if problem is not None:
                        raise Refused(problem)
                    return rows

    def _send(self, kind: bytes, body: bytes) -> None:
        self._socket.sendall(kind + struct.pack("!i", len(body) + 4) + body)

    def _receive(self) -> tuple[bytes, bytes]:
        head = self._read(5)
        return head[:1], self._read(struct.unpack("!i", head[1:])[0] - 4)

    def _read(self, size: int) -> bytes:
        data = self._file.read(size)
        if len(data) < size:
            raise ConnectionResetError("the server closed the connection")
        return data


def _decode_error(body: bytes) -> str:
    return body.replace(b"\0", b" ").decode(errors="replace")
