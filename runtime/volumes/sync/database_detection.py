"""Detects stores: groups of files that are valid only together, such as a database and its WAL.

Folder sync uses this to avoid corrupting databases. A store with one main file is detected by that file's magic bytes
or by its companion files, whatever its name. A directory-based store is detected by the file names that its program
uses. This module does no I/O.
"""

import codecs
import re
from collections.abc import Callable, Collection
from functools import cache
from posixpath import join, split

from msgspec import Struct

HEAD_BYTES = 512
"""How many leading bytes of a file `DatabaseFinder` needs."""
SQLITE = "SQLite"
_ALL = "(?s:.*)"


class Store(Struct, frozen=True, kw_only=True):
    """A group of files that are valid only together, such as a database.

    It consists of the entries of `directory` whose names match the regular expression `members`, and everything below
    them.

    Attributes:
        path: the name shown to users: the store's main file, or its directory if that holds nothing else.
        markers: regular expressions for the essential files. In a complete store, each matches a name in `directory`.
    """

    kind: str
    path: str
    directory: str
    members: str
    markers: tuple[str, ...]

    @property
    def spans_whole_directory(self) -> bool:
        """Whether the store consists of the whole directory."""
        return self.members == _ALL

    def contains(self, path: str) -> bool:
        if path == self.directory:
            return self.spans_whole_directory
        prefix = self.directory and f"{self.directory}/"
        return path.startswith(prefix) and bool(re.fullmatch(self.members, path[len(prefix) :].partition("/")[0]))

    def is_identified_by_path(self, path: str) -> bool:
        """Return whether `path` is a file that unambiguously identifies this group of files."""
        directory, name = split(path)
        patterns = self.markers if self.spans_whole_directory else (self.members,)
        return directory == self.directory and any(re.fullmatch(pattern, name) for pattern in patterns)

    def is_complete(self, names: Collection[str]) -> bool:
        """Return whether a directory with these names has the store's essential files."""
        return _has_all_marker_files(self.markers, names)

    def is_configuration(self, path: str) -> bool:
        """Return whether `path` looks like a hand-edited configuration file in a database's directory."""
        directory, name = split(path)
        is_at_top = directory == self.directory or name.endswith((".conf", ".cnf"))
        return self.spans_whole_directory and is_at_top and bool(_CONFIGURATION.fullmatch(name))


class _DirectoryLayout(Struct, frozen=True):
    """A pattern for detecting a directory-based store: each of `markers` must match a name in the directory.

    `{stem}` must match the same text in all patterns.
    """

    kind: str
    markers: tuple[str, ...]
    members: str = _ALL


_LAYOUTS = (
    _DirectoryLayout("PostgreSQL", ("PG_VERSION",)),
    _DirectoryLayout("MySQL or MariaDB", (r"ibdata1|mysql\.ibd|aria_log_control",)),
    _DirectoryLayout("MongoDB", (r"WiredTiger(\.wt|\.turtle)?|mongod\.lock|storage\.bson",)),
    _DirectoryLayout("SQL Server", (r"master\.mdf",)),
    _DirectoryLayout("ClickHouse", ("uuid", "metadata", "store")),
    _DirectoryLayout("CouchDB", (r"_dbs\.couch",)),
    _DirectoryLayout("Chroma", (r"chroma\.sqlite3",), r"chroma\.sqlite3.*|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
    _DirectoryLayout("Derby", (r"service\.properties", "seg0")),
    _DirectoryLayout("Elasticsearch", (r"node\.lock", "_state")),
    _DirectoryLayout("InfluxDB", (r"influxd\.bolt",)),
    _DirectoryLayout("Kafka", (r"meta\.properties", r"[a-z-]+-checkpoint")),
    _DirectoryLayout(
        "Lucene",
        (r"segments_[0-9a-z]+", r"_[0-9a-z]+\.si|write\.lock"),
        r"(pending_)?segments_.+|_[0-9a-z]+[._].+|write\.lock",
    ),
    _DirectoryLayout("Meilisearch", ("VERSION", "auth", "tasks", "update_files")),
    _DirectoryLayout("MinIO", (r"\.minio\.sys",)),
    _DirectoryLayout("Neo4j", (r"neostore|store_lock",)),
    _DirectoryLayout("Prometheus", ("chunks_head", "wal")),
    _DirectoryLayout("Qdrant", (r"raft_state\.json",)),
    _DirectoryLayout("RabbitMQ", (r"schema\.DAT|node-type\.txt",)),
    _DirectoryLayout(
        "LevelDB or RocksDB",
        (r"MANIFEST-\d+",),
        r"CURRENT(\..*)?|LOCK|LOG(\.old.*)?|IDENTITY|(MANIFEST|OPTIONS)-\d+.*|marker\..*|\d+\.\w+|archive|lost",
    ),
    _DirectoryLayout(
        "Badger", ("MANIFEST", r"KEYREGISTRY|\d+\.vlog"), r"MANIFEST(-REWRITE)?|KEYREGISTRY|DISCARD|LOCK|\d+\.\w+"
    ),
    _DirectoryLayout("LMDB", (r"data\.mdb|lock\.mdb",), r"data\.mdb|lock\.mdb"),
    _DirectoryLayout(
        "Redis", (r".+\.(rdb|aof|aof\.manifest)|appendonlydir",), r".+\.(rdb|aof|aof\.manifest)|appendonlydir"
    ),
    _DirectoryLayout("Berkeley DB", (r"__db\.\d{3}|log\.\d{10}",), r"__db\..+|log\.\d{10}|.+\.b?db"),
    _DirectoryLayout("H2", (r"{stem}\.(mv|h2)\.db",), r"{stem}\.(mv|h2|trace|lock|temp)\.db"),
    _DirectoryLayout(
        "HSQLDB", (r"{stem}\.script", r"{stem}\.properties"), r"{stem}\.(script|properties|data|log|backup|lck|lobs)"
    ),
    _DirectoryLayout("dbm", (r"{stem}\.dir", r"{stem}\.(dat|pag)"), r"{stem}\.(dir|dat|pag|bak)"),
)
_ETCD = _DirectoryLayout("etcd", ("snap", "wal"))
"""Matched only in a directory named `member`, because source code may use these names too."""
_ANY_MARKER = re.compile(
    "|".join(f"(?:{marker.replace('{stem}', '.+')})" for layout in (*_LAYOUTS, _ETCD) for marker in layout.markers)
)
_CONFIGURATION = re.compile(
    r"(?!(.*[.-])?auto\.c(on|n)f$).+\.(conf|cnf|cfg|ini|ya?ml|toml|xml|env|sh|sql|js|py|php|md|pem|crt|key)"
)
"""Matches configuration file names, except the `auto` files in which PostgreSQL and MySQL keep their own state."""

_MAGIC = (
    (SQLITE, 0, b"SQLite format 3\0"),
    ("bbolt", 16, (0xED0CDAED).to_bytes(4, "little")),
    ("LMDB", 16, (0xBEEFC0DE).to_bytes(4, "little")),
    ("DuckDB", 8, b"DUCK"),
    ("Redis", 0, b"REDIS00"),
    *(("LiteDB", offset, b"** This is a LiteDB file **") for offset in (25, 32)),
    *(("Berkeley DB", 12, number.to_bytes(4, "little")) for number in (0x053162, 0x061561)),
    *(("GDBM", 0, number.to_bytes(4, "little")) for number in (0x13579ACD, 0x13579ACE, 0x13579ACF)),
)
_SQLITE_SUFFIXES = ("-wal", "-wal2", "-shm", "-journal")
_JOURNAL_SUFFIXES = (*_SQLITE_SUFFIXES, ".wal", ".journal", "-lock")
"""A binary file with a companion that has one of these suffixes is a store, even if it is encrypted or of unknown
format.
"""
_SUFFIX = r"-wal2?|-shm|-journal|-mj[0-9A-F]{6,}|[.-]lock|\.wal|\.journal|\.tmp"
_COMPANION = re.compile(rf"(?s:(.+))(?:{_SUFFIX})")
_DATABASE_NAME = re.compile(r".+\.(db3?|s3db|sqlite3?|duckdb|bolt|boltdb|mdb|fdb|realm)", re.IGNORECASE)


class DatabaseFinder:
    """Finds stores in the union of a volume and a client's folder, since either may hold only part of a store.

    Args:
        list_names: returns the names in a directory, from both the volume and the folder.
        read_head: returns the first HEAD_BYTES of a file in the volume; None if there is no such file.
        is_client_file: returns whether the client has or had a regular file at a path.
    """

    def __init__(
        self,
        list_names: Callable[[str], Collection[str]],
        read_head: Callable[[str], bytes | None],
        is_client_file: Callable[[str], bool],
    ) -> None:
        self._list_names = cache(list_names)
        self._read_head = read_head
        self._is_client_file = is_client_file
        self._find_in = cache(self._match_layouts)

    def find(self, path: str) -> Store | None:
        """Return the outermost store that `path` belongs to."""
        parts = path.split("/")
        for count in range(len(parts) + 1):
            for store in self._find_in("/".join(parts[:count])):
                if store.contains(path):
                    return store
        return self.find_by_main_file(path)

    def find_by_main_file(self, path: str) -> Store | None:
        """Return the store of which `path` is the main file or a companion."""
        directory, name = split(path)
        companion = _COMPANION.fullmatch(name)
        mains = [companion[1]] if companion else []
        if (
            "-log" in name
            and self._identify_database_kind(join(directory, main := "".join(name.rsplit("-log", 1)))) == "LiteDB"
        ):
            mains.append(main)
        for main in (*mains, name):
            if kind := self._identify_database_kind(join(directory, main)):
                members = f"{re.escape(main)}(?:{_SUFFIX})?"
                if kind == "LiteDB":
                    stem, dot, extension = main.rpartition(".")
                    members += "|" + re.escape(f"{stem}-log.{extension}" if dot else f"{main}-log")
                markers = (re.escape(main),)
                return Store(
                    kind=kind, path=join(directory, main), directory=directory, members=members, markers=markers
                )
        return None

    def _identify_database_kind(self, path: str) -> str:
        """Return the kind of store whose main file is `path`, or "" if it is not a store's main file."""
        directory, name = split(path)
        if name in ("", ".", ".."):
            return ""
        names, head = self._list_names(directory), self._read_head(path)
        for kind, offset, magic in _MAGIC:
            if head is not None and head.startswith(magic, offset):
                return kind
        if head is None and not self._is_client_file(path):
            # An orphaned WAL file would be picked up by a database that a container later creates at this path.
            is_orphan = name not in names and any(self._is_client_file(path + each) for each in ("-wal", "-shm"))
            return SQLITE if is_orphan else ""
        if head and _is_text(head):
            return ""
        if any(name + suffix in names for suffix in _SQLITE_SUFFIXES):
            return SQLITE
        has_journal = any(name + suffix in names for suffix in _JOURNAL_SUFFIXES)
        return "unknown format" if has_journal or _DATABASE_NAME.fullmatch(name) else ""

    def _match_layouts(self, directory: str) -> list[Store]:
        names = self._list_names(directory)
        if not (markers := sorted(filter(_ANY_MARKER.fullmatch, names))):
            return []
        stores = []
        for layout in (*_LAYOUTS, _ETCD) if split(directory)[1] == "member" else _LAYOUTS:
            for each in _expand_stem_placeholders(layout, markers):
                if _has_all_marker_files(each.markers, markers):
                    is_alone = all(re.fullmatch(each.members, name) for name in names)
                    first = next(name for name in markers if re.fullmatch(each.markers[0], name))
                    path = directory if is_alone else join(directory, first)
                    stores.append(
                        Store(
                            kind=each.kind, path=path, directory=directory, members=each.members, markers=each.markers
                        )
                    )
        return stores


def is_sqlite_in_wal_mode(head: bytes) -> bool:
    """Return whether a file that begins with `head` is a SQLite database in WAL mode."""
    return head.startswith(_MAGIC[0][2]) and head[18:19] == b"\2"


def _expand_stem_placeholders(layout: _DirectoryLayout, names: Collection[str]) -> list[_DirectoryLayout]:
    if "{stem}" not in layout.members:
        return [layout]
    matches = (re.fullmatch(layout.markers[0].replace("{stem}", "(.+)"), name) for name in names)
    return [
        _DirectoryLayout(
            layout.kind,
            tuple(marker.replace("{stem}", stem) for marker in layout.markers),
            layout.members.replace("{stem}", stem),
        )
        for stem in sorted({re.escape(match[1]) for match in matches if match})
    ]


def _has_all_marker_files(markers: Collection[str], names: Collection[str]) -> bool:
    return all(any(re.fullmatch(marker, name) for name in names) for marker in markers)


def _is_text(head: bytes) -> bool:
    try:
        return "\0" not in codecs.getincrementaldecoder("utf-8")().decode(head)
    except UnicodeDecodeError:
        return False
