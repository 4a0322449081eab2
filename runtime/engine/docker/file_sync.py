"""Send the files of a build context to BuildKit, using its DiffCopy file sync protocol.

BuildKit keeps one copy of the context, and requests only the files that have changed.

Source: tonistiigi/fsutil, receive.go and types/*.proto; Go, io/fs.FileMode.
"""

import stat
import tarfile
from collections.abc import Iterator

from runtime.engine.docker.build_context_files import ContextEntry, ContextFiles, encode_path
from runtime.engine.docker.grpc_server import OK, UNKNOWN, Replies, Status
from runtime.engine.docker.protobuf import decode_fields, encode_message, get_text_field

_STAT, _REQUEST, _DATA, _FINISH = range(4)
_KINDS = {tarfile.REGTYPE: 0, tarfile.DIRTYPE: 1 << 31, tarfile.SYMTYPE: 1 << 27, tarfile.FIFOTYPE: 1 << 25}
_SPECIAL_BITS = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}


class FileSync:
    """Serves one DiffCopy call. The fields of its packets are: 1 type, 2 stat, 3 index of the entry, 4 data."""

    def __init__(self, files: ContextFiles) -> None:
        self._files = files
        self._listed: list[ContextEntry] = []

    def list_entries(self) -> Iterator[bytes]:
        for path, entry in self._files.list_paths():
            self._listed.append(entry)
            yield encode_message({1: _STAT, 2: _encode_stat(path, entry)})
        yield encode_message({1: _STAT})

    def handle_packet(self, message: bytes) -> Replies:
        packet = dict(decode_fields(message))
        kind, index = packet.get(1), packet.get(3, 0)
        if kind == _REQUEST and isinstance(index, int) and index < len(self._listed):
            for piece in self._listed[index].read():
                yield encode_message({1: _DATA, 3: index, 4: piece})
            yield encode_message({1: _DATA, 3: index})
        elif kind == _FINISH:
            yield encode_message({1: _FINISH})
            yield Status(OK)
        else:
            yield Status(UNKNOWN, get_text_field(packet, 4) or "unexpected packet")


def _encode_stat(path: bytes, entry: ContextEntry) -> bytes:
    """Encode an entry's metadata as a protobuf stat message. As with Docker, all files belong to root.

    Fields: 1 path, 2 mode, 5 size, 6 modTime, 7 linkname.
    """
    special = sum(bit for unix_bit, bit in _SPECIAL_BITS.items() if entry.mode & unix_bit)
    mode, link = _KINDS[entry.kind] | special | entry.mode & 0o777, encode_path(entry.link)
    return encode_message({1: path, 2: mode, 5: entry.size or len(link), 6: entry.modified_ns, 7: link})
