"""Generate, without a registry, the image of the pause containers that hold a replica's network namespace.

The image's only file is a program of less than 200 bytes that sleeps forever. It is written here as machine code,
because an architecture-independent package cannot ship a single binary, and a compiler is not always available. This
module does no I/O.

Sources: the ELF specification (gABI 4.1); the Linux system call tables; the Docker image specification 1.2, which
`docker load` and Podman read.
"""

import hashlib
import io
import struct
import tarfile

import msgspec

from consensus.model.architecture import normalize_architecture
from runtime.engine.base import HOLDER_IMAGE
from runtime.engine.errors import InvalidSpec

_PATH = "hold"
_BASE = 0x400000
_HEADER_BYTES, _SEGMENT_BYTES = 64, 56
_READ_EXECUTE = 5
_PAGE_BYTES = 0x10000
"""The largest page size of these architectures."""
_PROGRAMS = {
    # pause()
    "amd64": (62, bytes.fromhex("b822000000 0f05 ebf7")),
    # ppoll(NULL, 0, NULL, NULL, 0), because this architecture has no pause()
    "arm64": (183, struct.pack("<8I", *(0xD2800000 + i for i in range(5)), 0xD2800928, 0xD4000001, 0x17FFFFF9)),
}
"""The ELF machine number and an endless loop around a system call, by architecture."""


def has_program(machine: str) -> bool:
    """Return whether the pause image can be generated for this architecture."""
    return normalize_architecture(machine) in _PROGRAMS


def build_sleep_executable(machine: str) -> bytes:
    """Return a static ELF program that sleeps until killed. Raises InvalidSpec for an unknown architecture."""
    if machine not in _PROGRAMS:
        known = " or ".join(sorted(_PROGRAMS))
        raise InvalidSpec(
            f"sidecars, init_containers and the address in env_fields need an engine on {known}, got one on {machine}"
        )
    number, code = _PROGRAMS[machine]
    offset = _HEADER_BYTES + _SEGMENT_BYTES
    size = offset + len(code)
    identity = b"\x7fELF" + bytes([2, 1, 1]) + bytes(9)
    header = struct.pack(
        "<HHIQQQIHHHHHH", 2, number, 1, _BASE + offset, _HEADER_BYTES, 0, 0, _HEADER_BYTES, _SEGMENT_BYTES, 1, 0, 0, 0
    )
    segment = struct.pack("<IIQQQQQQ", 1, _READ_EXECUTE, 0, _BASE, _BASE, size, size, _PAGE_BYTES)
    return identity + header + segment + code


def build_pause_image_archive(machine: str) -> bytes:
    """Return the pause image as an archive for `docker load`. `machine` is the architecture that the engine reports."""
    name = normalize_architecture(machine)
    layer = _build_tar({_PATH: build_sleep_executable(name)})
    config = msgspec.json.encode(
        {
            "architecture": name,
            "os": "linux",
            # The first process of a container ignores all signals that it does not handle, except for SIGKILL.
            "config": {"Entrypoint": [f"/{_PATH}"], "User": "65534:65534", "StopSignal": "SIGKILL"},
            "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]},
            "history": [{"created": "1970-01-01T00:00:00Z"}],
        }
    )
    config_name = hashlib.sha256(config).hexdigest() + ".json"
    manifest = [{"Config": config_name, "RepoTags": [HOLDER_IMAGE], "Layers": ["layer.tar"]}]
    return _build_tar({config_name: config, "layer.tar": layer, "manifest.json": msgspec.json.encode(manifest)})


def _build_tar(files: dict[str, bytes]) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o555
            tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()
