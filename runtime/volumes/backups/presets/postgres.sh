# PostgreSQL 12 and later. The dump is a script for psql with the roles and all databases.
#
# It loads each database under a temporary name, and its last statements exchange all of them in one transaction. So
# clients never see half of a restore, and one that fails or is cut off leaves the databases as they were.

OWN='^hivemind_(restored|replaced)_[0-9]+$'
OPEN=hivemind.open_databases
LOADER=hivemind_restore

ask() { psql -X -w -q -A -t -v ON_ERROR_STOP=1 -d template1 "$@" </dev/null; }

is_ready() {
  if [ -r "${PGDATA:-}/postmaster.pid" ]; then
    port=$(sed -n 4p "$PGDATA/postmaster.pid") sockets=$(sed -n 5p "$PGDATA/postmaster.pid")
    if [ -n "$port" ]; then export PGPORT="$port" PGHOST="${sockets:-localhost}"; fi
  fi
  pg_isready -q -d template1 || return 1
  # The image's first server, which only makes the database, listens on no address.
  addresses=$(ask -c 'SHOW listen_addresses' 2>&1) || return 0
  [ -n "$addresses" ]
}

connect() {
  program psql >/dev/null
  user=$(setting POSTGRES_USER PGUSER)
  password=$(setting POSTGRES_PASSWORD PGPASSWORD)
  export PGUSER="${user:-postgres}" PGPASSWORD="$password"
  export PGOPTIONS='-c statement_timeout=0 -c default_transaction_read_only=off -c client_min_messages=warning'
  await is_ready
}

# The server's own user keeps its password, which the container's variables have. Other roles may exist already.
dump_roles() {
  own=$(ask -c 'SELECT quote_ident(current_user)')
  roles=$(pg_dumpall -w --roles-only -l template1)
  printf '%s\n' "$roles" | while IFS= read -r line; do
    case $line in
      "ALTER ROLE $own WITH "*) ;;
      "CREATE ROLE "*) printf 'DO $hivemind$ BEGIN %s EXCEPTION WHEN duplicate_object THEN NULL; END $hivemind$;\n' "$line" ;;
      *) printf '%s\n' "$line" ;;
    esac
  done
}

# Dumps the database with the oid $1, to be loaded under the name $2.
dump_database() {
  PGDATABASE=$(ask -c "SELECT datname FROM pg_database WHERE oid = $1")
  export PGDATABASE
  quoted=$(ask -c "SELECT quote_ident(datname) FROM pg_database WHERE oid = $1")
  # With a schema that does not exist, only the statements about the database itself remain: locale, owner, settings.
  own=$(pg_dump -w --create --schema-only -N '*' -Fc | pg_restore --create --no-tablespaces -n "$2" -f -)
  case $own in *"CREATE DATABASE $quoted "*) ;; *) fail "pg_dump has not described database $quoted" ;; esac
  printf '%s\n' '\connect template1'
  printf '%s\n' "$own" | while IFS= read -r line; do
    case $line in
      '\connect '* | '\encoding '* | --*) ;;
      *" DATABASE $quoted "*) printf '%s DATABASE %s %s\n' "${line%%" DATABASE $quoted "*}" "$2" "${line#*" DATABASE $quoted "}" ;;
      *) printf '%s\n' "$line" ;;
    esac
  done
  printf '%s\n' "\\connect $2"
  pg_dump -w --no-tablespaces
  printf '%s\n' 'ANALYZE;'
}

# Prints the statements that drop the temporary databases.
drop_own() {
  cat <<SQL
SELECT format('ALTER DATABASE %I IS_TEMPLATE false', datname), format('DROP DATABASE %I', datname)
  FROM pg_database WHERE datname ~ '$OWN' \\gexec
SQL
}

dump() {
  connect
  oids=$(ask -c "SELECT oid FROM pg_database WHERE datallowconn AND datname <> 'template1' AND datname !~ '$OWN' ORDER BY 1")
  [ -n "$oids" ] || fail 'the server has no database'
  printf '%s\n' '\set ON_ERROR_STOP on' '\connect template1'
  drop_own
  dump_roles
  rows=
  for oid in $oids; do
    dump_database "$oid" "hivemind_restored_$oid"
    rows="${rows:+$rows, }($oid, $(ask -c "SELECT quote_literal(datname) FROM pg_database WHERE oid = $oid"))"
  done
  printf '%s\n' '\connect template1' 'CREATE TEMPORARY TABLE dumped (id bigint, name name, problem text);'
  printf 'INSERT INTO dumped VALUES %s;\n' "$rows"
  cat <<'SQL'
DO $$
DECLARE
  one record;
BEGIN
  FOR one IN SELECT name FROM dumped JOIN pg_database ON datname = name LOOP
    EXECUTE format('ALTER DATABASE %I ALLOW_CONNECTIONS false', one.name);
  END LOOP;
  COMMIT;
  -- A client that was connecting meanwhile is seen only by the next attempt.
  FOR attempt IN 1..3 LOOP
    BEGIN
      PERFORM pg_stat_clear_snapshot();
      PERFORM pg_terminate_backend(pid) FROM pg_stat_activity JOIN dumped ON datname = name;
      FOR one IN SELECT id, name, datname FROM dumped LEFT JOIN pg_database ON datname = name LOOP
        IF one.datname IS NOT NULL THEN
          EXECUTE format('ALTER DATABASE %I RENAME TO hivemind_replaced_%s', one.name, one.id);
        END IF;
        EXECUTE format('ALTER DATABASE hivemind_restored_%s RENAME TO %I', one.id, one.name);
      END LOOP;
      UPDATE dumped SET problem = NULL;
      RETURN;
    EXCEPTION WHEN OTHERS THEN
      UPDATE dumped SET problem = SQLERRM;
    END;
  END LOOP;
  FOR one IN SELECT name FROM dumped JOIN pg_database ON datname = name LOOP
    EXECUTE format('ALTER DATABASE %I ALLOW_CONNECTIONS true', one.name);
  END LOOP;
  COMMIT;
  RAISE 'the databases were not exchanged: %', (SELECT min(problem) FROM dumped);
END $$;
SQL
  drop_own
}

# A cut between the two commits of the exchange leaves the databases closed. The setting says which were open before.
clean_up() {
  psql -X -w -q -v ON_ERROR_STOP=1 -d template1 >/dev/null <<SQL
SELECT format('ALTER DATABASE %I ALLOW_CONNECTIONS true', datname) FROM pg_database
  WHERE NOT datallowconn AND oid::text = ANY (string_to_array(current_setting('$OPEN', true), ',')) \\gexec
$(drop_own)
ALTER DATABASE template1 RESET $OPEN;
SQL
}

repair() {
  connect
  # The server goes on with a statement whose client is gone.
  while [ -n "$(ask -c "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '$LOADER'")" ]; do
    sleep 1
  done
  clean_up
}

prepare() {
  repair
  ask -c CHECKPOINT
}

restore() {
  connect
  ask -c "ALTER DATABASE template1 SET $OPEN = '$(ask -c "SELECT string_agg(oid::text, ',') FROM pg_database WHERE datallowconn")'"
  PGAPPNAME=$LOADER psql -X -w -q -v ON_ERROR_STOP=1 -d template1 >/dev/null
  clean_up
}

# Becomes the session of the node's daemon with an app that is a `database`, as soon as the server takes clients.
session() {
  # With these, the session could reach another server.
  unset PGHOSTADDR PGSERVICE
  tries=300
  # Asking the server instead would fill its log during a long recovery.
  while [ -n "${PGDATA:-}" ] && ! sed -n 8p "$PGDATA/postmaster.pid" 2>/dev/null | grep -q '^ready\|^standby'; do
    [ $((tries -= 1)) != 0 ] || fail 'the server is not ready'
    sleep 0.2
  done
  connect
  is_superuser=$(ask -c 'SHOW is_superuser')
  [ "$is_superuser" = on ] || fail "the role $PGUSER is not a superuser"
  # A session in template1 would keep others from creating databases.
  database=$(ask -c "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datname !~ '$OWN'
    ORDER BY datname <> 'postgres', oid LIMIT 1")
  [ -n "$database" ] || fail 'the server has no database'
  export PGDATABASE="$database" PGAPPNAME=hivemind PGCLIENTENCODING=UTF8
  export PGOPTIONS="$PGOPTIONS -c search_path=pg_catalog -c standard_conforming_strings=on -c idle_session_timeout=0
    -c log_statement=none -c log_min_duration_statement=-1 -c log_min_error_statement=panic -c log_min_messages=fatal
    -c lock_timeout=0 -c exit_on_error=off"
  exec psql -X -w -q -A -t
}
