# The steps of a restore and of a major upgrade. They run in a container of the database's image, without a network.
#
#   VOLUME     where a copy of the volume is mounted, which nothing else uses
#   DATA       its data directory
#   WORK       a directory that the containers of one restore or upgrade share
#   PRELOADED  the libraries that the database loads at its start

export LC_MESSAGES=C PGPORT=5432
# The container may have the service's variables, which are meant for its own server.
unset PGHOSTADDR PGSERVICE PGDATABASE PGCLIENTENCODING PGTARGETSESSIONATTRS PGREQUIREAUTH PGREQUIREPEER PGCHANNELBINDING

read_control() { LC_ALL=C pg_controldata "$1" | sed -n "s/^$2: *//p"; }

is_ready() { sed -n 8p "$1/postmaster.pid" 2>/dev/null | grep -q '^ready'; }

# Starts a server with the name $1 on the directory $2, and waits until it has recovered. Its socket is in $WORK/$1.
# It has an empty configuration, unless the further arguments name another one. The options after those always win:
# a database's own settings may name files and ports that this container lacks, and workers that would act.
start() {
  own=$WORK/$1 directory=$2
  shift 2
  mkdir -p "$own"
  : >"$own/empty"
  echo 'local all all trust' >"$own/hba"
  rm -f "$directory/postmaster.pid" "$directory/hivemind.conf" "$directory/standby.signal"
  [ "$(cat "$directory/PG_VERSION")" -lt 17 ] || set -- "$@" -c summarize_wal=off
  [ "$(cat "$directory/PG_VERSION")" -lt 18 ] || set -- "$@" -c max_active_replication_origins=1000
  segment=$(($(read_control "$directory" 'Bytes per WAL segment') >> 20))
  postgres -c config_file="$own/empty" -c max_connections="$(read_control "$directory" 'max_connections setting')" \
    -c max_locks_per_transaction="$(($(read_control "$directory" 'max_locks_per_xact setting') * 4))" \
    -c max_prepared_transactions="$(read_control "$directory" 'max_prepared_xacts setting')" "$@" \
    -D "$directory" -c data_directory="$directory" -c hba_file="$own/hba" -c ident_file="$own/empty" \
    -c external_pid_file="$own/pid" -c listen_addresses= -c port=5432 -c unix_socket_directories="$own" \
    -c unix_socket_group= -c unix_socket_permissions=0777 -c ssl=off -c hot_standby=off -c archive_mode=off \
    -c synchronous_standby_names= -c max_worker_processes=0 -c max_logical_replication_workers=0 -c autovacuum=off \
    -c max_replication_slots=1000 -c shared_buffers=128MB -c huge_pages=off -c temp_file_limit=-1 \
    -c min_wal_size="$((segment * 2))MB" -c max_wal_size="$((segment < 16 ? 256 : segment * 16))MB" \
    -c logging_collector=off -c log_destination=stderr -c lc_messages=C -c log_statement=none \
    -c log_min_duration_statement=-1 >"$own/log" 2>&1 </dev/null &
  server=$!
  until is_ready "$directory"; do
    kill -0 "$server" 2>/dev/null || fail "$(grep -E 'FATAL|PANIC' "$own/log" || tail -n 5 "$own/log")"
    sleep 0.1
  done
}

stop() {
  kill -INT "$server"
  wait "$server"
}

print_owner() { stat -c %u:%g "$DATA"; }

# -- a restore. The WAL is in $WORK/wal, and ends on the timeline TIMELINE.

# Prints the position of the last transaction that ends after the position START and by the time TARGET, if any does.
find_last_transaction() {
  # pg_waldump reads one timeline. The file of a later timeline has the start of its segment, too, and sorts last.
  mkdir "$WORK/joined"
  for file in "$WORK"/wal/????????????????????????; do
    ln -sf "$file" "$WORK/joined/00000001${file##*/????????}"
  done
  TZ=UTC LC_ALL=C pg_waldump -p "$WORK/joined" -t 1 -s "$START" -r Transaction 2>"$WORK/joined.log" |
    LC_ALL=C awk -v target="${TARGET%+00}" '
      /^rmgr: / && match($0, /[0-9]+-[0-9]+-[0-9]+ [0-9:]+\.[0-9]+ UTC/) {
        if (substr($0, RSTART, RLENGTH - 4) > target) { has_later = 1; exit }
        match($0, /lsn: [0-9A-F]+\/[0-9A-F]+/)
        last = substr($0, RSTART + 5, RLENGTH - 5)
      }
      END { print last; exit !has_later }' ||
    fail "the archived WAL ends before $TARGET: $(cat "$WORK/joined.log")"
}

# Replays the WAL up to the time TARGET, or to its end. The base backup has no WAL from the position START on.
#
# With a time as its target, PostgreSQL replays everything before the first later commit. Some of that is not rolled
# back: DROP DATABASE deletes the files before it commits, and setval() is never undone. So the target is a position.
recover() {
  if [ -z "$TARGET" ]; then
    set --
  elif ! command -v pg_waldump >/dev/null; then
    set -- -c recovery_target_time="$TARGET"
  else
    last=$(find_last_transaction)
    set -- -c recovery_target_lsn="${last:-$START}" -c recovery_target_inclusive="$([ -n "$last" ] && echo on || echo off)"
  fi
  # Slots would keep WAL for consumers that have gone past the restored time.
  rm -rf "$DATA"/pg_replslot/*
  : >"$DATA/recovery.signal"
  start recovered "$DATA" -c shared_preload_libraries="$PRELOADED" -c restore_command="cp $WORK/wal/%f %p 2>/dev/null" \
    -c recovery_target_timeline="$TIMELINE" -c recovery_target_action=promote \
    -c timezone=GMT -c log_min_messages=warning "$@"
  stop
}

# After `recover`: prints the position of the last replayed record, and the time of the last replayed transaction.
print_replay_end() {
  sed -n -e 's/.*redo done at \([0-9A-F]*\/[0-9A-F]*\).*/position \1/p' \
    -e 's/.*last completed transaction was at log time \([-0-9 :.+]*\).*/time \1/p' "$WORK/recovered/log"
}

# -- a rehearsal of the service

# As root: copies the file or directory SOURCE to $WORK/copy. Of a directory, it takes what may be configuration.
copy_mount() {
  if [ -f "$SOURCE" ]; then cp -p "$SOURCE" "$WORK/copy"; fi
  [ -d "$SOURCE" ] || return 0
  cd "$SOURCE"
  for depth in 0 1 2 3 4; do
    find . -xdev -mindepth $depth -maxdepth $depth ! -name '.s.PGSQL.*' \( -type d -o -type l -o -type f -size -256k \)
  done | head -n 1000 | while IFS= read -r path; do
    copy=$WORK/copy${path#.}
    # The live service may delete a file meanwhile.
    if [ -d "$path" ] && [ ! -L "$path" ]; then
      mkdir "$copy" && chown "$(stat -c %u:%g "$path")" "$copy" && chmod "$(stat -c %a "$path")" "$copy"
    else
      cp -pP "$path" "$copy"
    fi || [ ! -e "$path" ]
  done
}

# As root: a snapshot of a running server says that it is ready.
forget_server() { rm -f "$DATA/postmaster.pid"; }

# As root: prints a word once the service's own server takes connections.
print_ready() { ! is_ready "$DATA" || echo ready; }

# -- an upgrade, with the old image

# IS_STOPPED says that the service was stopped before the snapshot. The query of `list_losses` reads the last two settings.
serve() {
  [ "$(read_control "$DATA" 'Database cluster state')" = 'shut down' ] && was_killed= || was_killed=$IS_STOPPED
  start old "$DATA" -c shared_preload_libraries="$PRELOADED" -c wal_level=logical -c hivemind.was_killed="$was_killed" \
    -c track_commit_timestamp="$(read_control "$DATA" 'track_commit_timestamp setting')"
}

# -- an upgrade, with the new image. SUPERUSER is the role that initdb has made, and NEW the next data directory.

LOADED=$VOLUME/.hivemind-new
SESSION='-c statement_timeout=0 -c idle_session_timeout=0 -c default_transaction_read_only=off -c client_min_messages=warning'

describe_image() { printf '%s\n' "$(postgres -V)" "${PGDATA:-}" "$(id -u postgres):$(id -g postgres)"; }

# Runs the query $1 in the old server's database $2, by default template1.
ask_old() {
  PGDATABASE=${2:-template1} PGOPTIONS="$SESSION -c search_path=pg_catalog -c standard_conforming_strings=on" \
    psql -X -w -q -A -t -v ON_ERROR_STOP=1 -h "$WORK/old" -U "$SUPERUSER" -c "$1" </dev/null
}

# Removes PostgreSQL's own files from the directory $1. Users have directories that begin with pg_, too.
remove_cluster() {
  for name in base global pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial \
    pg_snapshots pg_stat pg_stat_tmp pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact; do
    rm -rf "${1:?}/$name"
  done
  rm -f "$1/PG_VERSION" "$1"/postmaster.* "$1"/*.signal "$1/hivemind.conf" "$1"/backup_label*
}

# As root: removes the old data from this copy, and keeps all other files, such as settings and certificates.
clear() {
  remove_cluster "$DATA"
  if [ "$NEW" != "$DATA" ]; then
    mkdir "$VOLUME/.hivemind-kept"
    for file in "$DATA"/* "$DATA"/.[!.]*; do
      if [ -e "$file" ] && [ "$file" != "$VOLUME/.hivemind-kept" ]; then mv "$file" "$VOLUME/.hivemind-kept"; fi
    done
    if [ "$DATA" = "$VOLUME" ]; then chmod 755 "$VOLUME"; else rmdir "$DATA"; fi
    [ "$NEW" = "$VOLUME" ] || [ ! -e "$NEW" ] || rmdir "$NEW" || fail "the volume has other files at ${NEW#"$VOLUME"}"
    (umask 022 && mkdir -p "$NEW")
    add_missing mv "$VOLUME/.hivemind-kept"
    rm -rf "$VOLUME/.hivemind-kept"
  fi
  mkdir -m 700 "$LOADED"
  chown "$OWNER" "$LOADED"
  [ "$DATA" != "$VOLUME" ] || chown "$OWNER" "$VOLUME"
}

# Brings the files of the directory $2 to NEW with the command $1, except for those that NEW has.
add_missing() {
  for file in "$2"/* "$2"/.[!.]*; do
    if [ -e "$file" ] && [ ! -e "$NEW/${file##*/}" ]; then $1 "$file" "$NEW"; fi
  done
}

# Prints what the upgrade does not carry over, one line each. QUERY finds that in one database.
list_losses() {
  for oid in $(ask_old 'SELECT oid FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY oid'); do
    ask_old "$QUERY" "$(ask_old "SELECT datname FROM pg_database WHERE oid = $oid")"
  done
}

# Creates the empty cluster for the load, unless the old one cannot be dumped completely.
initialize() {
  closed=$(ask_old "SELECT min(datname) FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'")
  [ -z "$closed" ] || fail "database $closed allows no connections, so it cannot be read"
  [ -z "$(ask_old 'SELECT 1 FROM pg_prepared_xacts')" ] || fail 'there are prepared transactions: end them first'
  tablespace=$(ask_old "SELECT min(spcname) FROM pg_tablespace WHERE spcname !~ '^pg_'")
  [ -z "$tablespace" ] || fail "tablespace $tablespace cannot be upgraded: move its tables to pg_default, and drop it"
  options=$(ask_old "SELECT format('--encoding=%s --lc-collate=%s --lc-ctype=%s --wal-segsize=%s %s %s',
      pg_encoding_to_char(encoding), datcollate, datctype, (SELECT bytes_per_wal_segment >> 20 FROM pg_control_init()),
      CASE to_jsonb(d) ->> 'datlocprovider'
        WHEN 'i' THEN '--locale-provider=icu --icu-locale=' || coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale')
        WHEN 'b' THEN '--locale-provider=builtin --builtin-locale=' || (to_jsonb(d) ->> 'datlocale') END,
      CASE current_setting('data_checksums') WHEN 'on' THEN '--data-checksums' END)
    FROM pg_database d WHERE datname IN ('postgres', 'template0') ORDER BY datname LIMIT 1")
  # shellcheck disable=SC2086
  initdb -D "$LOADED" -U "$SUPERUSER" --auth=trust --no-sync $options >/dev/null
}

# As root: gives NEW a copy of the empty cluster, on which the service can be started. `assemble` discards it.
furnish() {
  add_missing 'cp -Rp' "$LOADED"
  # The daemon adds its lines again. Until then, each message of the server would begin with their missing file.
  sed -e "/^include_if_exists '\/\.hivemind-database\//d" -e "/^synchronous_standby_names = 'hivemind_/d" \
    "$NEW/postgresql.auto.conf" >"$LOADED/postgresql.auto.conf"
  cat "$LOADED/postgresql.auto.conf" >"$NEW/postgresql.auto.conf"
  hand_over
}

# As root: gives the new data to OWNER.
hand_over() {
  chmod 700 "$NEW"
  chown -R "$OWNER" "$NEW"
  [ ! -d "$LOADED" ] || chown -R "$OWNER" "$LOADED"
  [ "$DATA" != "$VOLUME" ] || chown "$OWNER" "$VOLUME"
}

# Leaves out the statements that drop and create the role $1, which runs the load.
skip_role() {
  while IFS= read -r line && [ "$line" != "CREATE ROLE $1;" ]; do
    [ "$line" = "DROP ROLE IF EXISTS $1;" ] || printf '%s\n' "$line"
  done
  cat
}

# Loads the old server's databases, with the server options in the arguments. With PART, only their schemas.
load() {
  export PGOPTIONS="$SESSION"
  start new "$LOADED" "$@" -c fsync=off -c full_page_writes=off -c wal_level=minimal -c max_wal_senders=0
  # Without --clean, the databases postgres and template1 would lose their settings, owners and privileges.
  { pg_dumpall -w -h "$WORK/old" -U "$SUPERUSER" --clean --if-exists ${PART:+--schema-only} && : >"$WORK/new/dumped"; } |
    skip_role "$(ask_old 'SELECT quote_ident(current_user)')" | tell_new postgres
  [ -e "$WORK/new/dumped" ] || fail 'the old data could not be read'
  [ -n "$PART" ] || vacuumdb -q -w -h "$WORK/new" -U "$SUPERUSER" --all --analyze-only
  # pg_dumpall leaves out ALTER ROLE ALL SET.
  defaults=$(ask_old "SELECT format('SELECT set_config(%L, %L, true); ALTER ROLE ALL SET %1\$I FROM CURRENT;',
      split_part(each, '=', 1), substr(each, strpos(each, '=') + 1))
    FROM pg_db_role_setting, unnest(setconfig) AS each WHERE setdatabase = 0 AND setrole = 0")
  printf 'BEGIN; %s COMMIT;\n' "$defaults" | tell_new template1
  stop
}

tell_new() { psql -X -w -q -v ON_ERROR_STOP=1 -h "$WORK/new" -U "$SUPERUSER" -d "$1" >/dev/null; }

# Beside the running service: loads with the arguments and the configuration files of its server.
load_as_service() {
  # The server has recorded its arguments as: PROGRAM "FIRST" "SECOND"
  rest=$(cat "$NEW/postmaster.opts")
  set --
  while [ "$rest" != "${rest#* \"}" ]; do
    rest=${rest#* \"}
    word=${rest%%\" \"*}
    if [ "$word" = "$rest" ]; then set -- "$@" "${word%\"}" && break; fi
    set -- "$@" "$word"
    rest=${rest#"$word\""}
  done
  PGDATA=$(sed -n 2p "$NEW/postmaster.pid")
  export PGDATA
  load "$@" -c config_file="$(postgres -C config_file "$@")" \
    -c max_connections="$(read_control "$NEW" 'max_connections setting')" \
    -c max_locks_per_transaction="$(($(read_control "$NEW" 'max_locks_per_xact setting') * 4))"
}

load_alone() { load -c shared_preload_libraries="$PRELOADED"; }

# As root: puts the loaded data beside the files that were kept.
assemble() {
  remove_cluster "$NEW"
  rm -f "$LOADED"/postmaster.*
  add_missing mv "$LOADED"
  rm -rf "$LOADED"
  hand_over
}
