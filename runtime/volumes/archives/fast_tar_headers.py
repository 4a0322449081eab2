"""A fast encoder and decoder for the tar headers of ordinary files, byte-compatible with `tarfile`.

With many small files, `tarfile` spends longer on the headers than the rest of a backup takes. Other member types, and
files with extended attributes, holes or out-of-range numbers, are still handled by `tarfile`.
"""

import re
import tarfile
from functools import lru_cache

MAX_HEADER_BYTES = 12 * tarfile.BLOCKSIZE
"""Maximum size of a file's headers. It fits the longest path on Linux."""
_BLOCK = tarfile.BLOCKSIZE
_END = (bytes(100) + tarfile.POSIX_MAGIC).ljust(_BLOCK - 157, b"\0")
"""The header bytes after the type flag, for a member without a link target, owner names or device numbers."""
_CONSTANT_SUM = sum(_END) + sum(b" " * 8)
_RECORDS = re.compile(rb"(?:\d+ mtime=(\d+\.(\d{9}))\n)?(?:\d+ path=(.+)\n)?", re.DOTALL)


def _encode_header_block(name: bytes, mode: int, uid: int, gid: int, size: int, mtime_s: int, kind: bytes) -> bytes:
    numbers = b"%07o\0%07o\0%07o\0%011o\0%011o\0" % (mode, uid, gid, size, mtime_s)
    checksum = sum(name + numbers + kind, _CONSTANT_SUM)
    return b"%s%s%06o\0 %s%s" % (name.ljust(tarfile.LENGTH_NAME, b"\0"), numbers, checksum, kind, _END)


@lru_cache(maxsize=256)
def _encode_pax_block(size: int) -> bytes:
    return _encode_header_block(b"././@PaxHeader", 0, 0, 0, size, 0, tarfile.XHDTYPE)


def _encode_pax_record(text: bytes) -> bytes:
    """Encode a PAX record. Its length prefix includes the prefix's own digits."""
    size = len(text) + 2
    return b"%d %s\n" % (size + len(str(size + len(str(size)))), text)


def encode_file_headers(name: str, mode: int, uid: int, gid: int, size: int, mtime_ns: int) -> bytes | None:
    """Return the tar headers of a regular file, or None if it needs `tarfile`."""
    mtime_s, fraction_ns = divmod(mtime_ns, 10**9)
    if (mode | uid | gid) >> 21 or (size | mtime_s) >> 33 or not name.isprintable():
        return None
    records = _encode_pax_record(b"mtime=%d.%09d" % (mtime_s, fraction_ns)) if fraction_ns else b""
    if len(name) > tarfile.LENGTH_NAME or not name.isascii():
        records += _encode_pax_record(b"path=" + name.encode())
    short = name.encode("ascii", "replace")[: tarfile.LENGTH_NAME]
    block = _encode_header_block(short, mode, uid, gid, size, mtime_s, tarfile.REGTYPE)
    return _encode_pax_block(len(records)) + records + bytes(-len(records) % _BLOCK) + block if records else block


def decode_file_headers(data: bytes, member: tarfile.TarInfo) -> int:
    """Decode the headers at the start of `data` into `member`, and return their length.

    Returns 0 if `data` does not start with output of `encode_file_headers`.
    """
    try:
        length = int(data[124:135], 8) if data[156:157] == tarfile.XHDTYPE else 0
        start = length and _BLOCK + length + -length % _BLOCK
        block, records = data[start : start + _BLOCK], _RECORDS.fullmatch(data[_BLOCK : _BLOCK + length])
        if records is None:
            return 0
        mtime, fraction, path = records.groups()
        name = (path or block[: tarfile.LENGTH_NAME].rstrip(b"\0")).decode()
        mode, uid, gid, size, mtime_s = [int(each, 8) for each in block[100:147].split(b"\0")]
    except ValueError:
        return 0
    # Encoding the values again checks every other byte, including the checksums.
    expected = encode_file_headers(name, mode, uid, gid, size, mtime_s * 10**9 + int(fraction or 0))
    if expected is None or not data.startswith(expected) or name.endswith("/"):
        return 0
    member.name, member.mode, member.uid, member.gid, member.size, member.mtime = name, mode, uid, gid, size, mtime_s
    if mtime:
        member.mtime, member.pax_headers = float(mtime), {"mtime": mtime.decode()}
    return len(expected)
