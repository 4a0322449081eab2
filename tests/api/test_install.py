"""Tests the install script and the build archive that ``/install`` serves to new machines."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from api.app import create_app
from api.interfaces.installer import BuildArchive

NONCE = "0123456789abcdef" * 2


@asynccontextmanager
async def open_chunks() -> AsyncIterator[AsyncIterator[bytes]]:
    async def read() -> AsyncIterator[bytes]:
        yield b"pro"
        yield b"gram"

    yield read()


class Installer:
    def script(self, scheme: str, host: str) -> bytes:
        return f"{scheme}://{host}".encode()

    async def program(self, nonce: str) -> BuildArchive:
        return BuildArchive(7, {"Hivemind-Proof": f"of {nonce}"}, open_chunks())


@pytest.fixture
def client(make_world: Any) -> Any:
    return create_app(replace(make_world().deps, installer=Installer())).test_client()


async def test_the_install_script_uses_the_address_at_which_the_node_was_reached(client: Any) -> None:
    for host in ("10.0.0.1:4483", "node-1.example", "[fd00::1]:4483"):
        answer = await client.get("/install", headers={"Host": host})
        assert (answer.status_code, await answer.get_data()) == (200, f"http://{host}".encode())
    for host in ("a'; reboot; '", "$(id)", "10.0.0.1:4483/x", ""):
        answer = await client.get("/install", headers={"Host": host})
        assert answer.status_code == 400, host
        assert "the header Host: expected a name" in (await answer.get_json())["error"]["message"]
    assert (await client.post("/install")).status_code == 405


async def test_the_build_archive_is_served_with_a_proof_for_the_nonce(client: Any) -> None:
    answer = await client.get(f"/install/program?nonce={NONCE}")
    assert (answer.status_code, await answer.get_data()) == (200, b"program")
    assert (answer.headers["Hivemind-Proof"], answer.headers["Content-Length"]) == (f"of {NONCE}", "7")
    assert (await client.get("/install/program?nonce=short")).status_code == 400
    assert (await client.get("/install/other")).status_code == 404
