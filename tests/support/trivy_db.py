"""Writes small vulnerability databases for Trivy: BoltDB files in the layout of trivy-db, schema 2.

    write_trivy_db(folder, {"debian 12": {"zlib": {"CVE-2023-45853": Advisory("critical", fixed="1:1.2.13-2")}}})

Sources: bbolt's page.go, and trivy-db's pkg/db.
"""

import json
import struct
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path

from msgspec import Struct

PAGE = 4096
_SEVERITIES = ("unknown", "low", "medium", "high", "critical")
Tree = Mapping[str, "bytes | Tree"]


class Advisory(Struct, frozen=True):
    """`fixed`: the first version without the vulnerability; "" while there is none."""

    severity: str
    fixed: str = ""
    title: str = ""


def write_trivy_db(
    folder: Path, advisories: Mapping[str, Mapping[str, Mapping[str, Advisory]]], *, updated: datetime | None = None
) -> None:
    """Write `db/trivy.db` and its metadata. `advisories`: distribution → source package → CVE → advisory."""
    known = {cve: one for packages in advisories.values() for found in packages.values() for cve, one in found.items()}
    tree: Tree = {
        **{
            distribution: {
                package: {cve: _json(_describe_fix(distribution, one)) for cve, one in found.items()}
                for package, found in packages.items()
            }
            for distribution, packages in advisories.items()
        },
        "data-source": {name: _json({"ID": "debian", "Name": "Debian Security Tracker"}) for name in advisories},
        "vulnerability": {
            cve: _json(
                {
                    "Title": one.title or cve,
                    "Description": f"The description of {cve}.",
                    "Severity": one.severity.upper(),
                    "VendorSeverity": {"nvd": _SEVERITIES.index(one.severity)},
                }
            )
            for cve, one in known.items()
        },
    }
    updated = updated or datetime.now(UTC)
    stamp, following = updated.isoformat().replace("+00:00", "Z"), updated + timedelta(days=1)
    metadata = {
        "Version": 2,
        "NextUpdate": following.isoformat().replace("+00:00", "Z"),
        "UpdatedAt": stamp,
        "DownloadedAt": stamp,
    }
    (folder / "db").mkdir(parents=True, exist_ok=True)
    for name, content in (("trivy.db", _bolt(tree)), ("metadata.json", _json(metadata))):
        # Renamed, because Trivy may have the old file mapped.
        (folder / "db" / f"{name}.new").write_bytes(content)
        (folder / "db" / f"{name}.new").rename(folder / "db" / name)


def _describe_fix(source: str, advisory: Advisory) -> dict[str, object]:
    """Ecosystems of languages, whose names have two colons, give ranges of versions."""
    if "::" in source:
        return {"VulnerableVersions": [f"< {advisory.fixed}"], "PatchedVersions": [advisory.fixed]}
    return {"FixedVersion": advisory.fixed} if advisory.fixed else {}


def _json(value: object) -> bytes:
    return json.dumps(value).encode()


def _bolt(tree: Tree) -> bytes:
    """A BoltDB file. Each bucket is one leaf page, which overflows into further pages if it is large."""
    pages: list[bytes] = []

    def add(flags: int, count: int, body: bytes) -> int:
        number = 2 + sum(len(page) for page in pages) // PAGE
        overflow = (16 + len(body) - 1) // PAGE
        page = struct.pack("<QHHI", number, flags, count, overflow) + body
        pages.append(page.ljust((overflow + 1) * PAGE, b"\0"))
        return number

    def bucket(entries: Tree) -> int:
        items = [
            (key.encode(), 0, value)
            if isinstance(value, bytes)
            else (key.encode(), 1, struct.pack("<QQ", bucket(value), 0))
            for key, value in sorted(entries.items())
        ]
        elements, data = b"", b""
        for i, (key, flags, value) in enumerate(items):
            position = (len(items) - i) * 16 + len(data)
            elements += struct.pack("<IIII", flags, position, len(key), len(value))
            data += key + value
        return add(2, len(items), elements + data)

    free = add(0x10, 0, b"")
    root = bucket(tree)
    end = 2 + sum(len(page) for page in pages) // PAGE
    metas = b""
    for number in (0, 1):
        meta = struct.pack("<IIIIQQQQQ", 0xED0CDAED, 2, PAGE, 0, root, 0, free, end, number)
        checksum = 0xCBF29CE484222325
        for byte in meta:
            checksum = (checksum ^ byte) * 0x100000001B3 % (1 << 64)
        metas += (struct.pack("<QHHI", number, 4, 0, 0) + meta + struct.pack("<Q", checksum)).ljust(PAGE, b"\0")
    return metas + b"".join(pages)
