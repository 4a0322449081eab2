# Redis and Valkey. The dump is an RDB file.
#
# A running server loads no such file, and one with an append-only file ignores it at its start, too. So a second server
# loads the dump, and the first one is its replica for a moment.
#
# The variables HIVEMIND_REDIS_… have what the app's command says about the server: see `commands.py`.

ask() { "$client" -h 127.0.0.1 -p "$port" "$@"; }

ask_loader() { REDISCLI_AUTH=$secret VALKEYCLI_AUTH=$secret "$client" -h 127.0.0.1 -p "$loader_port" "$@"; }

# The client's exit status does not tell whether the server has refused a command.
order() {
  answer=$(ask "$@")
  case $answer in OK*) ;; *) fail "the server has refused $*: $answer" ;; esac
}

# Prints the value of the server's setting $1.
read_config() { ask CONFIG GET "$1" | sed -n 2p; }

# Prints the value of the setting $1 in the server's file.
read_file() {
  [ ! -r "${HIVEMIND_REDIS_CONFIG:-}" ] ||
    sed -n "s/^[[:space:]]*$1[[:space:]][[:space:]]*[\"']\{0,1\}\(.*[^\"'[:space:]]\).*/\1/p" "$HIVEMIND_REDIS_CONFIG" | tail -n 1
}

# Prints the value of the option $1 in the variables that the images' entrypoints add to the server's command.
read_flag() (
  wanted=$1
  set -f
  set -- ${VALKEY_EXTRA_FLAGS:-} ${REDIS_EXTRA_FLAGS:-} ${REDIS_ARGS:-}
  value=
  while [ $# -gt 1 ]; do
    [ "$1" != "$wanted" ] || value=$2
    shift
  done
  printf %s "$value"
)

is_ready() {
  case $(ask PING 2>&1) in PONG | *NOAUTH*) ;; *) return 1 ;; esac
}

is_loaded() { [ "$(ask PING 2>&1)" = PONG ]; }

connect() {
  client=$(program valkey-cli redis-cli)
  port=$(read_flag --port)
  port=${port:-${HIVEMIND_REDIS_PORT:-$(read_file port)}}
  port=${port:-6379}
  given=${REDISCLI_AUTH:-${VALKEYCLI_AUTH:-}}
  unset REDISCLI_AUTH VALKEYCLI_AUTH
  await is_ready
  case $(ask PING 2>&1) in *NOAUTH*) ;; *) return ;; esac
  for password in "$(setting HIVEMIND_REDIS_PASSWORD)" "$(setting ${HIVEMIND_REDIS_VARIABLE:-})" "$(read_file requirepass)" \
    "$(read_flag --requirepass)" "$(setting REDIS_PASSWORD)" "$(setting VALKEY_PASSWORD)" "$given"; do
    [ -n "$password" ] || continue
    export REDISCLI_AUTH="$password" VALKEYCLI_AUTH="$password"
    case $(ask PING 2>&1) in *NOAUTH*) ;; *) await is_loaded; return ;; esac
  done
  fail 'the server wants a password: give the app the variable REDIS_PASSWORD or REDIS_PASSWORD_FILE'
}

# Sets $folder to a new directory, which is removed at the end. The container's own file system may be read-only.
make_folder() {
  folder=$(mktemp -d 2>/dev/null || mktemp -d "$(read_config dir)/hivemind.XXXXXX")
  trap clean_up EXIT
}

clean_up() {
  [ -z "${is_replica:-}" ] || ask REPLICAOF NO ONE >/dev/null || :
  [ -z "${loader:-}" ] || { kill -9 "$loader" && wait "$loader"; } 2>/dev/null || :
  rm -rf "$folder"
}

dump() {
  connect
  case $("$client" --help 2>&1) in
    *'"-" to write to stdout'*) ask --rdb - ;;
    *)
      # Before Redis 7, the client writes only to files.
      make_folder
      ask --rdb "$folder/dump.rdb" >&2
      cat "$folder/dump.rdb"
      ;;
  esac
}

check_loader() { kill -0 "$loader" 2>/dev/null || fail "the dump was not loaded: $(tail -n 5 "$folder/log")"; }

start_loader() {
  server=$(program valkey-server redis-server)
  secret=$(od -A n -N 16 -t x1 /dev/urandom | tr -d ' \n')
  loader_port=16379
  until case $(ask_loader PING 2>&1) in *'Connection refused'*) ;; *) false ;; esac do
    [ $((loader_port += 1)) -lt 16479 ] || fail 'there is no free port for a second server'
  done
  {
    printf '%s\n' 'bind 127.0.0.1' "port $loader_port" "requirepass $secret" "dir \"$folder\"" 'save ""'
    printf '%s\n' 'repl-diskless-sync yes' 'repl-diskless-sync-delay 0'
    databases=$(read_config databases)
    case $databases in [0-9]*) echo "databases $databases" ;; esac
    # The title would overwrite the environment, by which the node finds this process to end it.
    [ -z "$(read_config set-proc-title)" ] || echo 'set-proc-title no'
    ask MODULE LIST | sed -n '/^path$/{n;s/^\/.*/loadmodule "&"/p;}'
  } >"$folder/config"
  "$server" "$folder/config" >"$folder/log" 2>&1 </dev/null &
  loader=$!
  until [ "$(ask_loader PING 2>&1)" = PONG ]; do
    check_loader
    sleep 1
  done
}

# Succeeds if section $1 of the server's INFO has the line $2.
reports() { ask INFO "$1" | grep -q "^$2"; }

is_idle() { reports persistence rdb_bgsave_in_progress:0; }

is_master() { reports replication role:master; }

repair() {
  connect
  if reports replication 'master_port:16[34]'; then
    # A transfer that is under way ends by itself, with all of the dump or none of it.
    await is_loaded
    order REPLICAOF NO ONE
  fi
}

prepare() {
  repair
  is_master || fail "the server is not ready, or a replica of another one: $(ask ROLE | head -n 3)"
  if reports persistence aof_enabled:0; then
    await is_idle
    answer=$(ask SAVE)
    [ "$answer" = OK ] || warn "an undo gets only what the server had saved before, since it cannot save now: $answer"
  fi
}

restore() {
  connect
  make_folder
  cat >"$folder/dump.rdb"
  start_loader
  former=$(read_config masterauth)
  printf %s "$secret" | order -x CONFIG SET masterauth
  is_replica=yes
  order REPLICAOF 127.0.0.1 "$loader_port"
  until reports replication master_link_status:up; do
    check_loader
    # After a failed transfer, the server would try again for ever.
    ! ask_loader INFO stats | grep -q '^sync_full:\([3-9]\|[0-9][0-9]\)' || fail 'the server does not take the dump: see its log'
    sleep 1
  done
  order REPLICAOF NO ONE
  is_replica=
  printf %s "$former" | order -x CONFIG SET masterauth
  # The child that has sent the dump would stay in the container if the loader were killed before it has collected it.
  until ask_loader INFO persistence | grep -q '^rdb_bgsave_in_progress:0'; do
    check_loader
    sleep 1
  done
  # Until its files have the new data, a restart would bring back the old.
  if reports persistence aof_enabled:1; then
    until reports persistence aof_rewrite_scheduled:0 && reports persistence aof_rewrite_in_progress:0; do
      is_loaded || fail 'the server has stopped before it has written its append-only file'
      sleep 1
    done
    reports persistence aof_last_bgrewrite_status:ok || fail 'the server could not write its append-only file: see its log'
  else
    case $(read_config repl-diskless-load) in '' | disabled) ;; *) order SAVE ;; esac
  fi
}
