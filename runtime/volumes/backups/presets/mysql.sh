# MySQL and MariaDB. The dump is SQL with all databases but the server's own, so accounts stay as they are.
#
# The variables HIVEMIND_DUMP_… say what the dump has: see `dump_contents.py`.

LOCK=hivemind_restore

run() { "$client" --user="$user" --batch --raw --skip-column-names --default-character-set=utf8mb4 "$@"; }

ask() { run --execute="$1" </dev/null; }

is_ready() {
  # The image's first server, which only makes the database, has no network, and at first no password.
  case $(ask 'SELECT @@skip_networking' 2>&1) in
    1 | *'ERROR 2'[0-9][0-9][0-9]*) return 1 ;;
    *'ERROR 1045'*)
      # In linuxserver's image, root has its password only for other hosts.
      [ "$user" = root ] && [ "$(MYSQL_PWD='' && ask 'SELECT @@skip_networking' 2>/dev/null)" = 0 ] && MYSQL_PWD=''
      ;;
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

is_super() { [ "$user" = root ] || [ -n "$(ask "SELECT 1 FROM information_schema.user_privileges WHERE privilege_type = 'SUPER'")" ]; }

# With a binary log, which MySQL has by default, only a user with SUPER may create triggers and functions.
may_create_programs() { is_super || [ "$(ask 'SELECT @@log_bin AND NOT @@log_bin_trust_function_creators')" = 0 ]; }

PROGRAMS='give the app the password of root in MYSQL_ROOT_PASSWORD, or start the server with --log-bin-trust-function-creators'

dump() {
  dumper=$(program mariadb-dump mysqldump)
  connect
  names=$(ask "SELECT schema_name FROM information_schema.schemata
    WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')
    AND schema_name NOT LIKE '#mysql50#%'")
  [ -n "$names" ] || fail "user $user sees no database to dump"
  if ! may_create_programs && [ -n "$(ask "SELECT 1 FROM information_schema.triggers WHERE trigger_schema <> 'sys'
    UNION SELECT 1 FROM information_schema.routines WHERE routine_type = 'FUNCTION' AND routine_schema <> 'sys'")" ]; then
    warn "user $user could not restore the triggers and functions in this dump: $PROGRAMS"
  fi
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

prepare() {
  connect
  [ -z "$HIVEMIND_DUMP_PROGRAMS" ] || may_create_programs ||
    fail "user $user may not create the triggers and functions in the dump: $PROGRAMS"
  # The server refuses this to a user who could not create the database again after it is dropped.
  printf '%s\n' "$HIVEMIND_DUMP_DATABASES" | sed -n 's/^..*$/CREATE DATABASE IF NOT EXISTS &;/p' | run
  others=$(printf '%s\n' "$HIVEMIND_DUMP_DEFINERS" | while IFS= read -r name; do [ "$name" = "$user" ] || printf ' %s' "$name"; done)
  [ -z "${others# }" ] || is_super || warn "the triggers, views and routines of$others now belong to user $user"
}

repair() {
  connect
  [ "$user" != root ] || ask 'SET GLOBAL read_only = OFF'
}

# Only a user with SUPER may create objects in the name of another, such as those of root's init scripts.
take_over() {
  if is_super; then cat; else LC_ALL=C sed -E '/^(\/\*!5|CREATE )/s/DEFINER=`([^`]|``)*`(@`([^`]|``)*`)?/DEFINER=CURRENT_USER/'; fi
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
  { echo "$start"; take_over; } | run --comments --max-allowed-packet=1G >/dev/null || status=$?
  kill $clearer
  [ -z "$end" ] || ask "$end"
  exit $status
}
