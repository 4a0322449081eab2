"""Images of programs that are installed on this machine, without an engine and without a network.

The images behave as the official ones of the same programs: same users, start, stop signal and places for data.

    host.engine.load_image(nginx_archive())              # Debian: apt-get install nginx redis-server postgresql

PROGRAMS names what must be installed for each.
"""

import io
import re
import shutil
import subprocess
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from tests.support.built_once import built_once
from tests.support.images import busybox_layer, image_archive, image_config
from tests.support.postgres import find_postgres

NGINX_IMAGE, REDIS_IMAGE, POSTGRES_IMAGE = "nginx:local", "redis:local", "postgres:official"
MARIADB_IMAGE, MARIADB = "mariadb:local", Path("/usr/sbin/mariadbd")

_REDIS_ENTRYPOINT = """#!/bin/sh
set -e
if [ "${1#-}" != "$1" ] || [ "${1%.conf}" != "$1" ]; then set -- redis-server "$@"; fi
if [ "$1" = redis-server ] && [ "$(id -u)" = 0 ]; then
  find . ! -user redis -exec chown redis {} +
  exec /usr/bin/setpriv --reuid=redis --regid=redis --clear-groups "$0" "$@"
fi
exec "$@"
"""
_POSTGRES_ENTRYPOINT = """#!/bin/sh
set -e
if [ "${1#-}" != "$1" ]; then set -- postgres "$@"; fi
if [ "$(id -u)" = 0 ]; then
  mkdir -p "$PGDATA" && chown -R postgres "$PGDATA" && chmod 700 "$PGDATA"
  exec /usr/bin/setpriv --reuid=postgres --regid=postgres --clear-groups "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  if [ -n "$POSTGRES_PASSWORD_FILE" ]; then POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE"); fi
  [ -n "$POSTGRES_PASSWORD" ] || { echo "Error: superuser password is not specified." >&2; exit 1; }
  umask 077
  echo "$POSTGRES_PASSWORD" > /tmp/.password
  initdb -D "$PGDATA" -U "${POSTGRES_USER:-postgres}" --pwfile=/tmp/.password \\
    --auth=scram-sha-256 --locale=C -E UTF8 --no-sync $POSTGRES_INITDB_ARGS
  rm /tmp/.password
  echo "host all all all scram-sha-256" >> "$PGDATA/pg_hba.conf"
fi
unset POSTGRES_PASSWORD
exec "$@" -h '*'
"""
_MARIADB_ENTRYPOINT = """#!/bin/sh
set -e
if [ ! -d /var/lib/mysql/mysql ]; then
  chown mysql /var/lib/mysql
  mariadb-install-db --user=mysql --datadir=/var/lib/mysql --force --skip-test-db \\
    --auth-root-authentication-method=normal
  "$@" --skip-networking &
  until mariadb -e '' 2>/dev/null; do sleep 0.2; done
  if [ -n "$MARIADB_ROOT_PASSWORD_FILE" ]; then root=$(cat "$MARIADB_ROOT_PASSWORD_FILE"); else root=random-$RANDOM; fi
  root=${MYSQL_ROOT_PASSWORD:-$root}
  [ -n "$MARIADB_ROOT_PASSWORD_FILE$MYSQL_ROOT_PASSWORD" ] || echo "GENERATED ROOT PASSWORD: $root"
  mariadb -e "DELETE FROM mysql.global_priv WHERE user = ''; FLUSH PRIVILEGES; CREATE DATABASE $MYSQL_DATABASE;
    CREATE USER '$MYSQL_USER' IDENTIFIED BY '$MYSQL_PASSWORD'; GRANT ALL ON $MYSQL_DATABASE.* TO '$MYSQL_USER';
    ALTER USER root@localhost IDENTIFIED BY '$root'; SHUTDOWN"
  wait
fi
exec "$@"
"""


def missing_programs() -> str | None:
    """The Debian packages that these images need and this machine lacks; None if it has all."""
    found = {
        "nginx": shutil.which("nginx"),
        "redis-server": shutil.which("redis-server"),
        "postgresql": find_postgres(),
    }
    return " ".join(package for package, path in found.items() if path is None) or None


@built_once
def nginx_archive(name: str = NGINX_IMAGE) -> bytes:
    """Logs go to the container's output. The server runs as `nginx` (101), also if the container's user is root."""
    layer = program_layer(
        ["/usr/sbin/nginx"],
        copied=["/etc/nginx/mime.types"],
        users={"nginx": 101},
        folders={"var/cache/nginx": 101, "var/log/nginx": 0, "var/lib/nginx": 101, "usr/share/nginx/html": 0},
        texts={
            "etc/nginx/nginx.conf": "user nginx;\nevents {}\nhttp { include /etc/nginx/mime.types; server { listen 80;"
            " root /usr/share/nginx/html; } }\n",
            "usr/share/nginx/html/index.html": "Welcome to nginx!\n",
        },
        links={"var/log/nginx/access.log": "/dev/stdout", "var/log/nginx/error.log": "/dev/stderr"},
    )
    process = {
        "Cmd": ["nginx", "-g", "daemon off;"],
        "Env": ["PATH=/usr/sbin:/usr/bin:/bin"],
        "ExposedPorts": {"80/tcp": {}},
        "StopSignal": "SIGQUIT",
    }
    return image_archive(name, layer, image_config(layer, process))


@built_once
def redis_archive(name: str = REDIS_IMAGE, *, is_older: bool = False) -> bytes:
    """`args` that begin with a dash are those of the server. Only older images declare a VOLUME."""
    layer = program_layer(
        ["/usr/bin/redis-server", "/usr/bin/redis-cli", "/usr/bin/setpriv"],
        users={"redis": 999},
        folders={"data": 999},
        texts={"usr/local/bin/docker-entrypoint.sh": _REDIS_ENTRYPOINT},
    )
    process: dict[str, object] = {
        "Entrypoint": ["docker-entrypoint.sh"],
        "Cmd": ["redis-server"],
        "Env": ["PATH=/usr/local/bin:/usr/bin:/bin"],
        "ExposedPorts": {"6379/tcp": {}},
        "Volumes": {"/data": {}} if is_older else None,
        "WorkingDir": "/data",
    }
    return image_archive(name, layer, image_config(layer, process))


@built_once
def mariadb_archive(name: str = MARIADB_IMAGE) -> bytes:
    """A new server gets MYSQL_DATABASE, MYSQL_USER and MYSQL_PASSWORD. The password of root is MYSQL_ROOT_PASSWORD, in
    the file MARIADB_ROOT_PASSWORD_FILE, or else random. Needs the Debian package `mariadb-server`."""
    layer = program_layer(
        [MARIADB, *(f"/usr/bin/{name}" for name in ("mariadb", "mariadb-dump", "my_print_defaults"))],
        copied=[
            "/usr/bin/mariadb-install-db",
            *filter(Path.exists, map(Path, ("/usr/share/mysql", "/usr/share/mariadb"))),
        ],
        users={"mysql": 999},
        folders={"var/lib/mysql": 999, "run/mysqld": 999, "usr/lib/mysql/plugin": 0},
        links={"usr/sbin/mysqld": "mariadbd"},
        texts={
            "usr/local/bin/docker-entrypoint.sh": _MARIADB_ENTRYPOINT,
            "etc/mysql/my.cnf": "[mariadbd]\nuser=mysql\ninnodb_log_file_size=8M\ninnodb_buffer_pool_size=32M\n",
        },
    )
    process = {
        "Entrypoint": ["docker-entrypoint.sh"],
        "Cmd": ["mariadbd"],
        "Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin"],
        "Volumes": {"/var/lib/mysql": {}},
    }
    return image_archive(name, layer, image_config(layer, process))


@built_once
def postgres_archive(name: str = POSTGRES_IMAGE, *, clients: Sequence[str] = ()) -> bytes:
    """A new database gets the superuser's password from POSTGRES_PASSWORD or the file POSTGRES_PASSWORD_FILE.

    The data is where the images up to version 17 have it. `clients` are more of PostgreSQL's programs, such as psql.
    """
    server = find_postgres()
    assert server is not None, "PostgreSQL is not installed"
    share = Path("/usr/share/postgresql") / server.name
    own = re.compile(r"(amcheck|plpgsql|dict_snowball|libpqwalreceiver|.*_and_)")
    modules = [path for path in (server / "lib").glob("*.so") if own.match(path.name)]
    layer = program_layer(
        [
            "/usr/bin/setpriv",
            server / "bin/postgres",
            server / "bin/initdb",
            *(server / "bin" / client for client in clients),
            *modules,
        ],
        copied=[share],
        users={"postgres": 999},
        folders={"var/lib/postgresql/data": 999, "run/postgresql": 999},
        links={"var/run": "/run"},
        texts={"usr/local/bin/docker-entrypoint.sh": _POSTGRES_ENTRYPOINT},
    )
    process = {
        "Entrypoint": ["docker-entrypoint.sh"],
        "Cmd": ["postgres"],
        "Env": [f"PATH=/usr/local/bin:{server}/bin:/usr/bin:/bin", "PGDATA=/var/lib/postgresql/data", "PGTZ=GMT"],
        "ExposedPorts": {"5432/tcp": {}},
        "StopSignal": "SIGINT",
        "Volumes": {"/var/lib/postgresql/data": {}},
    }
    return image_archive(name, layer, image_config(layer, process))


def program_layer(
    programs: Iterable[str | Path],
    *,
    copied: Iterable[str | Path] = (),
    users: Mapping[str, int] = {},
    folders: Mapping[str, int] = {},
    texts: Mapping[str, str] = {},
    links: Mapping[str, str] = {},
) -> bytes:
    """A layer with busybox, these programs and the libraries that they need.

    Args:
        copied: more files and folders of this machine, at the same paths.
        users: names with their ids, which are also those of their groups.
        folders: empty directories with the id of their owner.
        texts: files by path; those in a folder `bin` are executable.
    """
    layer = io.BytesIO(busybox_layer())
    accounts = {"root": 0, **users}
    files = {
        "etc/passwd": "".join(f"{name}:x:{number}:{number}::/:/bin/sh\n" for name, number in accounts.items()),
        "etc/group": "".join(f"{name}:x:{number}:\n" for name, number in accounts.items()),
        **texts,
    }
    with tarfile.open(fileobj=layer, mode="a", dereference=True) as tar:
        for path, owner in folders.items():
            entry = tarfile.TarInfo(path)
            entry.type, entry.mode, entry.uid, entry.gid = tarfile.DIRTYPE, 0o755, owner, owner
            tar.addfile(entry)
        paths = [Path(program) for program in programs]
        for path_ in sorted({*paths, *libraries(paths), *map(Path, copied)}):
            tar.add(path_, str(path_)[1:])
        for path, text in files.items():
            entry = tarfile.TarInfo(path)
            entry.size, entry.mode = len(text.encode()), 0o755 if "/bin/" in f"/{path}" else 0o644
            tar.addfile(entry, io.BytesIO(text.encode()))
        for path, target in links.items():
            entry = tarfile.TarInfo(path)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            tar.addfile(entry)
    return layer.getvalue()


def libraries(programs: list[Path]) -> Iterator[Path]:
    """The shared libraries of `programs` and the dynamic linker, at the paths where the linker finds them."""
    if not programs:
        return
    output = subprocess.run(["ldd", *programs], capture_output=True, text=True, check=True).stdout
    yield from map(Path, re.findall(r"(?:=> |^\s+)(/\S+) \(0x", output, re.MULTILINE))
