"""The drill's database with SQLite in place of PostgreSQL: `nc` gives each connection a shell of sqlite3."""

import shutil
import socket
from contextlib import closing
from typing import Any

from scripts.drill.database import Database
from scripts.drill.postgres import Refused
from tests.support.built_once import built_once
from tests.support.images import image_archive, image_config
from tests.support.program_images import program_layer

SQLITE_IMAGE = "sqlite:local"
_END = "end of the answer"
_SESSION = """#!/bin/sh
exec sqlite3 -batch -bail -cmd '.timeout 2000' -cmd 'PRAGMA synchronous = FULL' \\
  -cmd ".parameter set :node \\"'$NODE'\\"" /data/rows.db 2>&1
"""
_SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS numbers (n INT PRIMARY KEY, filler BLOB);
CREATE TABLE IF NOT EXISTS total AS SELECT 0 AS sum
"""
_CHECK = """
SELECT * FROM pragma_integrity_check WHERE integrity_check <> 'ok';
SELECT 'a transaction is there in part' FROM total WHERE sum <> (SELECT coalesce(sum(n), 0) FROM numbers)
"""


@built_once
def sqlite_archive() -> bytes:
    """A `docker load` archive with this machine's sqlite3 (Debian: apt-get install sqlite3)."""
    program = shutil.which("sqlite3", path="/usr/bin")
    assert program is not None, "sqlite3 is not installed"
    layer = program_layer([program], texts={"bin/session": _SESSION})
    process = {
        "Cmd": ["sh", "-c", "trap exit TERM; nc -ll -p 5000 -e /bin/session & wait"],
        "Env": ["PATH=/bin:/usr/bin"],
    }
    return image_archive(SQLITE_IMAGE, layer, image_config(layer, process))


class Shell:
    """A session. It ends at the first error. All methods raise OSError and Refused."""

    def __init__(self, address: str, port: int, timeout_s: float) -> None:
        self._socket = socket.create_connection((address, port), timeout=1)
        self._socket.settimeout(timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._file = self._socket.makefile("r")

    def query(self, text: str) -> list[str]:
        self._socket.sendall(f"{text}; SELECT '{_END}';\n".encode())
        rows = []
        for line in self._file:
            if line == f"{_END}\n":
                return rows
            rows.append(line.rstrip("\n"))
        raise Refused(" ".join(rows[-3:]) or "the server closed the connection")

    def insert(self, number: int) -> str:
        change = f"INSERT INTO numbers VALUES ({number}, randomblob(200)); UPDATE total SET sum = sum + {number}"
        return self.query(f"BEGIN IMMEDIATE; {change}; COMMIT; SELECT :node")[0]

    def close(self) -> None:
        self._file.close()
        self._socket.close()


class SqliteDatabase(Database):
    container_port = 5000
    data_path = "/data"
    schema = _SCHEMA
    check_query = _CHECK

    def describe_container(self) -> dict[str, Any]:
        return {}

    def connect(self, address: str, port: int | None = None) -> Shell:
        return Shell(address, port or self.port, 3)

    def query(self, address: str, text: str) -> list[str]:
        with closing(Shell(address, self.port, 120)) as shell:
            return shell.query(text)
