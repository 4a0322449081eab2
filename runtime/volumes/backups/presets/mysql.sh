# MySQL and MariaDB. The dump is SQL with all databases but the server's own, so accounts stay as they are.

LOCK=hivemind_restore

run() { "$client" --user="$user" --batch --raw --skip-column-names --default-character-set=utf8mb4 "$@"; }

ask() { run --execute="$1" </dev/null; }

is_ready() {
  # The image's first server, which only makes the database, has no network, and at first no password.
  case $(ask 'SELECT @@skip_networking' 2>&1) in
    1 | *'ERROR 2'[0-9][0-9][0-9]* | *'ERROR 1045'*) return 1 ;;
  esac
}

connect() {
  client=$(program mariadb mysql)
  user=root
  MYSQL_PWD=$(setting MARIADB_ROOT_PASSWORD MYSQL_ROOT_PASSWORD)
  if [ -n "${MARIADB_RANDOM_ROOT_PASSWORD:-}${MYSQL_RANDOM_ROOT_PASSWORD:-}" ] ||
    [ -z "$MYSQL_PWD${MARIADB_ALLOW_EMPTY_ROOT_PASSWORD:-}${MYSQL_ALLOW_EMPTY_PASSWORD:-}" ]; then
    # Nobody knows the password of root. The image gives this user all rights in its database.
    user=$(setting MARIADB_USER MYSQL_USER)
    user=${user:-root}
    MYSQL_PWD=$(setting MARIADB_PASSWORD MYSQL_PASSWORD)
  fi
  export MYSQL_PWD
  # Compose files often share their variables with clients, for which this is the name of the service.
  unset MYSQL_HOST
  await is_ready
}

dump() {
  dumper=$(program mariadb-dump mysqldump)
  connect
  names=$(ask "SELECT schema_name FROM information_schema.schemata
    WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
    AND schema_name NOT LIKE '#mysql50#%'")
  [ -n "$names" ] || fail "user $user sees no database to dump"
  set -- --single-transaction --routines --events --hex-blob --no-tablespaces --add-drop-database
  # A server that has run transactions refuses the ids of those in a dump.
  case $("$dumper" --help) in *set-gtid-purged*) set -- "$@" --set-gtid-purged=OFF ;; esac
  set -- "$@" --default-character-set=utf8mb4 --max-allowed-packet=1G --databases --
  while IFS= read -r name; do set -- "$@" "$name"; done <<NAMES
$names
NAMES
  "$dumper" --user="$user" "$@"
}

# Ends the other sessions whenever the restore waits for a lock, which an open transaction holds for as long as it likes.
clear_way() {
  while sleep 1; do
    ask "SELECT CONCAT('KILL ', other.id, ';')
      FROM information_schema.processlist other, information_schema.processlist own
      WHERE own.id = IS_USED_LOCK('$LOCK') AND own.state LIKE 'Waiting for%lock'
      AND other.id NOT IN (own.id, CONNECTION_ID()) AND other.user NOT IN ('system user', 'event_scheduler')" |
      run --force || :
  done
}

restore() {
  connect
  start="DO GET_LOCK('$LOCK', 0);" end=
  if [ "$user" = root ]; then
    # Other users must not write to tables that are half filled.
    start="$start SET GLOBAL read_only = ON;" end='SET GLOBAL read_only = OFF'
  fi
  clear_way </dev/null >/dev/null 2>&1 &
  clearer=$! status=0
  { echo "$start"; cat; } | run --comments --max-allowed-packet=1G >/dev/null || status=$?
  kill $clearer
  [ -z "$end" ] || ask "$end"
  exit $status
}
