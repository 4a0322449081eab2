"""Images of several major versions of PostgreSQL that behave as the official `postgres:NN`, made without a network.

    if why_missing(14, 18) is None:
        host.engine.load_image(make_archive(18))        # as name_image(18)

Users, paths, variables, the first start and the refusal of older data are those of docker-library/postgres. The images
differ in this: the tools besides bash are busybox's, there is no JIT, and there are only the extensions in EXTENSIONS.

The server is Debian's if this machine has that version, else conda-forge's, which scripts/programs.sh installs.
"""

import io
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.support.built_once import built_once
from tests.support.images import image_archive, image_config
from tests.support.program_images import libraries, program_layer

USER_ID = 999
EXTENSIONS = ("plpgsql", "amcheck", "hstore", "pg_stat_statements", "pgcrypto")
PROGRAMS = (
    *("postgres", "initdb", "pg_ctl", "pg_controldata", "pg_isready", "psql", "createdb", "vacuumdb", "pgbench"),
    *("pg_dump", "pg_dumpall", "pg_restore", "pg_basebackup", "pg_receivewal", "pg_waldump"),
    *("pg_amcheck", "pg_checksums", "pg_resetwal", "pg_upgrade"),
)

_MODULES = re.compile("|".join((*EXTENSIONS, "dict_snowball", "libpqwalreceiver", "pgoutput", r"\w+_and_\w+")))
_TOOLS = ("/bin/bash", "/usr/bin/locale", "/usr/bin/setpriv")
_LOCALE_SOURCE = Path("/usr/share/i18n/locales/en_US")
_ZONES = "/usr/share/zoneinfo"
_SOCKETS = "/var/run/postgresql"
_SOCKETS_LINK = "/.pg"
"""Takes the place of `/tmp`, the directory of sockets that is compiled into conda-forge's builds, so it is as long."""

_GOSU = """#!/bin/sh
user=${1%:*}
shift
HOME=$(awk -F: -v user="$user" '$1 == user || $3 == user { print $6 }' /etc/passwd)
export HOME
exec /usr/bin/setpriv --reuid="$user" --regid="$user" --clear-groups "$@"
"""
_ENTRYPOINT = r"""#!/bin/bash
set -eo pipefail

refuse() { echo "Error: $*" >&2; exit 1; }

read_setting() {
  local name=$1 file=$1_FILE
  if [ -n "${!file}" ]; then
    [ -z "${!name}" ] || refuse "$name and $file exclude each other"
    printf -v "$name" %s "$(<"${!file}")"
  fi
  export "$name=${!name:-$2}"
  unset "$file"
}

refuse_other_data() {
  local home=/var/lib/postgresql folder
  [ "$PGDATA" = "$home/$PG_MAJOR/docker" ] || return 0
  for folder in $home $home/data $home/*/docker; do
    [ ! -s "$folder/PG_VERSION" ] || refuse "in 18+, the data belongs in $PGDATA, but there is some in $folder"
  done
  if [ "$PG_MAJOR" -ge 18 ] && grep -q " $home/data " /proc/self/mountinfo; then
    refuse "in 18+, the volume belongs at $home, but there is an unused one at $home/data"
  fi
}

sql() { PGHOST='' PGHOSTADDR='' psql -X -w -v ON_ERROR_STOP=1 -U "$POSTGRES_USER" -d "$POSTGRES_DB" "$@"; }

initialise() {
  local script
  [ -n "$POSTGRES_PASSWORD" ] || [ "$POSTGRES_HOST_AUTH_METHOD" = trust ] ||
    refuse "a new database needs POSTGRES_PASSWORD, or POSTGRES_HOST_AUTH_METHOD=trust"
  refuse_other_data
  eval "initdb -U \"\$POSTGRES_USER\" --pwfile=<(echo \"\$POSTGRES_PASSWORD\") $POSTGRES_INITDB_ARGS"
  printf '\nhost all all all %s\n' "${POSTGRES_HOST_AUTH_METHOD:-$(postgres -C password_encryption "$@")}" \
    >>"$PGDATA/pg_hba.conf"
  export PGPASSWORD=${PGPASSWORD:-$POSTGRES_PASSWORD}
  pg_ctl start -w -o "$(printf '%q ' "$@" -c listen_addresses= -p "${PGPORT:-5432}")"
  sql -d postgres -v name="$POSTGRES_DB" <<<"SELECT format('CREATE DATABASE %I', :'name')
    WHERE :'name' NOT IN (SELECT datname FROM pg_database) \gexec"
  for script in /docker-entrypoint-initdb.d/*; do
    case $script in
      *.sh) if [ -x "$script" ]; then "$script"; else . "$script"; fi ;;
      *.sql) sql -f "$script" ;;
      *.sql.gz) zcat "$script" | sql ;;
      *.sql.xz) xzcat "$script" | sql ;;
    esac
  done
  pg_ctl stop -w -m fast
  unset PGPASSWORD
  echo "PostgreSQL init process complete; ready for start up."
}

[[ $1 != -* ]] || set -- postgres "$@"
[ "$1" = postgres ] || exec "$@"
for word; do
  case $word in -V | --version | '-?' | --help | --describe-config) exec "$@" ;; esac
done

read_setting POSTGRES_PASSWORD
read_setting POSTGRES_USER postgres
read_setting POSTGRES_DB "$POSTGRES_USER"
read_setting POSTGRES_INITDB_ARGS
mkdir -p "$PGDATA"
# Another user than root may not own these directories, and the server says so if that matters.
chmod 00700 "$PGDATA" || true
chmod 03775 /var/run/postgresql || true
if [ "$(id -u)" = 0 ]; then
  find "$PGDATA" /var/run/postgresql/ ! -user postgres -exec chown postgres {} +
  exec gosu postgres "$0" "$@"
fi
[ -s "$PGDATA/PG_VERSION" ] || initialise "${@:2}"
# What the server starts, such as its archive_command, does not know the superuser or its password.
unset "${!POSTGRES_@}"
exec "$@"
"""


def name_image(major: int) -> str:
    return f"postgres:{major}-local"


def find_bin(major: int) -> Path:
    """Return the folder in which this machine has the programs of a version, or would have them once installed."""
    if named := os.environ.get(f"HIVEMIND_TEST_POSTGRES{major}"):
        return Path(named).parent
    debian = Path(f"/usr/lib/postgresql/{major}/bin")
    return debian if (debian / "postgres").exists() else Path(__file__).parents[2] / f".venv-postgres{major}/bin"


def why_missing(*majors: int) -> str | None:
    """Why the images of these versions cannot be made on this machine; None if they can."""
    for major in majors:
        if not (find_bin(major) / "postgres").exists():
            command = f"micromamba create --prefix .venv-postgres{major} --channel conda-forge postgresql={major}"
            return f"PostgreSQL {major} is not installed ({command})"
    if not (shutil.which("busybox") and shutil.which("strip") and _LOCALE_SOURCE.exists() and Path(_ZONES).exists()):
        return (
            "parts of PostgreSQL's images are missing (Debian: apt-get install binutils busybox-static locales tzdata)"
        )
    return None


@built_once
def make_archive(major: int) -> bytes:
    """Return a `docker load` archive of the image `name_image(major)`."""
    assert why_missing(major) is None, why_missing(major)
    volume = "/var/lib/postgresql" if major >= 18 else "/var/lib/postgresql/data"
    layer = _make_layer(major, volume)
    process = {
        "Entrypoint": ["docker-entrypoint.sh"],
        "Cmd": ["postgres"],
        "Env": [
            f"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/{major}/bin",
            "LANG=en_US.utf8",
            f"PG_MAJOR={major}",
            f"PGDATA={volume}/{major}/docker" if major >= 18 else f"PGDATA={volume}",
        ],
        "ExposedPorts": {"5432/tcp": {}},
        "StopSignal": "SIGINT",
        "Volumes": {volume: {}},
    }
    return image_archive(name_image(major), layer, image_config(layer, process))


def _make_layer(major: int, volume: str) -> bytes:
    source, target = find_bin(major).parent.resolve(), Path(f"/usr/lib/postgresql/{major}")
    is_debian = source == target
    programs = [source / "bin" / name for name in PROGRAMS]
    programs += [path for path in (source / "lib").glob("*.so") if _MODULES.fullmatch(path.stem)]
    needed = {Path(os.path.normpath(path)) for path in (*programs, *libraries([*programs, *map(Path, _TOOLS)]))}
    links = {"var/run": "/run", "usr/bin/env": "/bin/env", "etc/localtime": f"{_ZONES}/Etc/UTC"}
    prefix = b""
    if not is_debian:
        # The programs look for their files where they were installed.
        (prefix,) = re.findall(rb"\0/([^\0 ]+)/share/zoneinfo(?=\0)", programs[0].read_bytes())
        links |= {
            prefix.decode(): str(target),
            f"{str(target)[1:]}/share/zoneinfo": _ZONES,
            _SOCKETS_LINK[1:]: _SOCKETS,
        }
    base = program_layer(
        [],
        copied=[*_TOOLS, *sorted(path for path in needed if not path.is_relative_to(source))],
        users={"postgres": USER_ID},
        folders={"docker-entrypoint-initdb.d": 0},
        texts={
            "etc/passwd": "root:x:0:0::/root:/bin/bash\n"
            f"postgres:x:{USER_ID}:{USER_ID}::/var/lib/postgresql:/bin/bash\n",
            "usr/local/bin/docker-entrypoint.sh": _ENTRYPOINT,
            "usr/local/bin/gosu": _GOSU,
        },
        links=links,
    )
    layer = io.BytesIO(base)
    with tarfile.open(fileobj=layer, mode="a") as tar, tempfile.TemporaryDirectory() as scratch:
        for folder, mode in {"/var/lib/postgresql": 0o1777, volume: 0o1777, "/run/postgresql": 0o3777}.items():
            entry = tarfile.TarInfo(folder[1:])
            entry.type, entry.mode, entry.uid, entry.gid = tarfile.DIRTYPE, mode, USER_ID, USER_ID
            tar.addfile(entry)
        for path in sorted(path for path in needed if path.is_relative_to(source)):
            content = path.read_bytes() if is_debian else _adapt_program(path, b"/" + prefix, Path(scratch))
            _add_file(tar, target / path.relative_to(source), content, 0o755)
        share = Path(f"/usr/share/postgresql/{major}") if is_debian else source / "share"
        for path, content in _read_share(share, is_debian=is_debian):
            _add_file(tar, (share if is_debian else target / "share") / path, content, 0o644)
        tar.add(_ZONES, _ZONES[1:], filter=lambda entry: None if entry.name.endswith("/right") else entry)
        subprocess.run(["localedef", "-i", "en_US", "-f", "UTF-8", f"{scratch}/locale"], check=True)
        tar.add(f"{scratch}/locale", "usr/lib/locale/en_US.utf8")
    return layer.getvalue()


def _adapt_program(path: Path, prefix: bytes, scratch: Path) -> bytes:
    """Return a program or library of conda-forge as the image needs it. `prefix` is where it was installed."""
    if path.name.startswith("libstdc++"):
        # Its symbols for debuggers would be a fifth of the image.
        subprocess.run(["strip", "-o", scratch / path.name, path], check=True)
        return (scratch / path.name).read_bytes()
    if path.name == "postgres" or path.name.startswith("libpq.so"):
        # The prefix stays, also in a checkout below /tmp.
        parts = path.read_bytes().split(prefix)
        return prefix.join(part.replace(b"/tmp", _SOCKETS_LINK.encode()) for part in parts)
    return path.read_bytes()


def _read_share(share: Path, *, is_debian: bool) -> Iterator[tuple[Path, bytes]]:
    """Yield PostgreSQL's own files in `share`, which conda-forge shares among all packages."""
    extensions = (f"extension/{name}[.-]*" for name in EXTENSIONS)
    for pattern in ("*.*", "timezonesets/*", "tsearch_data/*", *extensions):
        for path in sorted(filter(Path.is_file, share.glob(pattern))):
            content = path.read_bytes()
            if path.name == "postgresql.conf.sample":
                content = re.sub(rb"(?m)^#listen_addresses = .*", b"listen_addresses = '*'", content)
                if not is_debian:
                    # So that the server names the directory, and not the link to it.
                    content += f"unix_socket_directories = '{_SOCKETS}'\n".encode()
            yield path.relative_to(share), content


def _add_file(tar: tarfile.TarFile, path: Path, content: bytes, mode: int) -> None:
    entry = tarfile.TarInfo(str(path)[1:])
    entry.size, entry.mode = len(content), mode
    tar.addfile(entry, io.BytesIO(content))
