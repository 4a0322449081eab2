# The steps of a restore and of a major upgrade. They run in a container of the database's image, without a network.
#
#   VOLUME     where a copy of the volume is mounted, which nothing else uses
#   DATA       its data directory
#   WORK       a directory that the containers of one restore or upgrade share
#   PRELOADED  the libraries that the database loads at its start

export LC_MESSAGES=C

# Starts a server with the name $1 on the directory $2, and waits until it has recovered. Its socket is in $WORK/$1.
# The database's own settings may name files and ports that this container lacks, and workers that would act.
start() {
  own=$WORK/$1 directory=$2
  shift 2
  mkdir -p "$own"
  : >"$own/empty"
  echo 'local all all trust' >"$own/hba"
  rm -rf "$directory/postmaster.pid" "$directory"/pg_replslot/* "$directory/hivemind.conf" "$directory/standby.signal"
  control=$(LC_ALL=C pg_controldata "$directory")
  prepared=$(printf '%s\n' "$control" | sed -n 's/^max_prepared_xacts setting: *//p')
  locks=$(printf '%s\n' "$control" | sed -n 's/^max_locks_per_xact setting: *//p')
  postgres -D "$directory" -c config_file="$own/empty" -c hba_file="$own/hba" -c ident_file="$own/empty" \
    -c listen_addresses= -c port=5432 -c unix_socket_directories="$own" -c ssl=off -c hot_standby=off \
    -c archive_mode=off -c synchronous_standby_names= -c shared_preload_libraries="$PRELOADED" \
    -c max_worker_processes=0 -c max_logical_replication_workers=0 -c autovacuum=off -c shared_buffers=128MB \
    -c huge_pages=off -c logging_collector=off -c log_destination=stderr -c lc_messages=C -c log_statement=none \
    -c max_prepared_transactions="$prepared" -c max_locks_per_transaction="$((locks * 4))" \
    "$@" >"$own/log" 2>&1 </dev/null &
  server=$!
  until sed -n 8p "$directory/postmaster.pid" 2>/dev/null | grep -q '^ready'; do
    kill -0 "$server" 2>/dev/null || fail "$(grep -E 'FATAL|PANIC' "$own/log" || tail -n 5 "$own/log")"
    sleep 0.1
  done
}

stop() {
  kill -INT "$server"
  wait "$server"
}

print_owner() { stat -c %u:%g "$DATA"; }

# Replays the WAL in $WORK/wal on the timeline TIMELINE up to the time TARGET, or to its end.
recover() {
  : >"$DATA/recovery.signal"
  start recovered "$DATA" -c restore_command="cp $WORK/wal/%f %p 2>/dev/null" -c recovery_target_timeline="$TIMELINE" \
    -c recovery_target_time="$TARGET" -c recovery_target_action=promote
  stop
}

# -- an upgrade, with the old image

serve() { start old "$DATA"; }

# -- an upgrade, with the new image. SUPERUSER is the role that initdb has made, and NEW the next data directory.

describe_image() { printf '%s\n' "$(postgres -V)" "${PGDATA:-}" "$(id -u postgres):$(id -g postgres)"; }

ask_old() { psql -X -w -q -A -t -v ON_ERROR_STOP=1 -h "$WORK/old" -U "$SUPERUSER" -d template1 -c "$1" </dev/null; }

# As root: removes the old data from this copy, and keeps all other files, such as settings and certificates.
clear() {
  for folder in "$DATA/base" "$DATA/global" "$DATA"/pg_*; do
    if [ -d "$folder" ] && [ "$folder" != "$DATA/pg_log" ]; then rm -rf "$folder"; fi
  done
  rm -f "$DATA/PG_VERSION" "$DATA"/postmaster.* "$DATA"/*.signal "$DATA/hivemind.conf" "$DATA"/backup_label*
  if [ "$NEW" != "$DATA" ]; then
    mkdir "$VOLUME/.hivemind-kept"
    for file in "$DATA"/* "$DATA"/.[!.]*; do
      if [ -e "$file" ] && [ "$file" != "$VOLUME/.hivemind-kept" ]; then mv "$file" "$VOLUME/.hivemind-kept"; fi
    done
    if [ "$DATA" = "$VOLUME" ]; then chmod 755 "$VOLUME"; else rmdir "$DATA"; fi
    [ "$NEW" = "$VOLUME" ] || [ ! -e "$NEW" ] || rmdir "$NEW" || fail "the volume has other files at ${NEW#"$VOLUME"}"
    (umask 022 && mkdir -p "$NEW")
    move_all "$VOLUME/.hivemind-kept"
  fi
  mkdir -m 700 "$VOLUME/.hivemind-new"
  chown "$OWNER" "$VOLUME/.hivemind-new"
  [ "$DATA" != "$VOLUME" ] || chown "$OWNER" "$VOLUME"
}

# Moves the files of the directory $1 to NEW, except for those that NEW has, and removes it.
move_all() {
  for file in "$1"/* "$1"/.[!.]*; do
    if [ -e "$file" ] && [ ! -e "$NEW/${file##*/}" ]; then mv "$file" "$NEW"; fi
  done
  rm -rf "$1"
}

# Leaves out the statement that creates the role $1, which exists already.
skip_role() {
  while IFS= read -r line && [ "$line" != "CREATE ROLE $1;" ]; do printf '%s\n' "$line"; done
  cat
}

# Loads the old server's databases into a new data directory. With PART, only their schemas.
load() {
  export PGOPTIONS='-c statement_timeout=0 -c default_transaction_read_only=off -c client_min_messages=warning'
  closed=$(ask_old "SELECT min(datname) FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'")
  [ -z "$closed" ] || fail "database $closed allows no connections, so it cannot be read"
  [ -z "$(ask_old 'SELECT 1 FROM pg_prepared_xacts')" ] || fail 'there are prepared transactions: end them first'
  options=$(ask_old "SELECT format('--encoding=%s --lc-collate=%s --lc-ctype=%s %s %s', pg_encoding_to_char(encoding),
      datcollate, datctype, CASE to_jsonb(d) ->> 'datlocprovider'
        WHEN 'i' THEN '--locale-provider=icu --icu-locale=' || coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale')
        WHEN 'b' THEN '--locale-provider=builtin --builtin-locale=' || (to_jsonb(d) ->> 'datlocale') END,
      CASE current_setting('data_checksums') WHEN 'on' THEN '--data-checksums' END)
    FROM pg_database d WHERE datname IN ('postgres', 'template0') ORDER BY datname LIMIT 1")
  # shellcheck disable=SC2086
  initdb -D "$VOLUME/.hivemind-new" -U "$SUPERUSER" --auth=trust --no-sync $options >/dev/null
  start new "$VOLUME/.hivemind-new" -c fsync=off -c full_page_writes=off -c wal_level=minimal -c max_wal_senders=0 \
    -c max_wal_size=256MB
  { pg_dumpall -w -h "$WORK/old" -U "$SUPERUSER" ${PART:+--schema-only} && : >"$WORK/new/dumped"; } |
    skip_role "$(ask_old 'SELECT quote_ident(current_user)')" |
    psql -X -w -q -v ON_ERROR_STOP=1 -h "$WORK/new" -U "$SUPERUSER" -d template1 >/dev/null
  [ -e "$WORK/new/dumped" ] || fail 'the old data could not be read'
  [ -n "$PART" ] || vacuumdb -q -w -h "$WORK/new" -U "$SUPERUSER" --all --analyze-only
  stop
}

# As root: puts the new data beside the files that were kept.
assemble() {
  move_all "$VOLUME/.hivemind-new"
  chmod 700 "$NEW"
  chown -R "$OWNER" "$NEW"
}

check_settings() { postgres -D "$NEW" -C port >/dev/null; }

# As root: returns the data to the user that the app's spec names.
hand_back() { chown -R "$OWNER" "$NEW" && { [ "$DATA" != "$VOLUME" ] || chown "$OWNER" "$VOLUME"; }; }
