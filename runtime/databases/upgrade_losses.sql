-- What a dump and load of the current database does not carry over, as one sentence for each kind of object.
-- Objects of the whole server are reported in template1. Object IDs from 16384 on belong to users and extensions.
WITH members AS (
  SELECT classid, objid, refobjid FROM pg_depend WHERE deptype = 'e'
), of_server (kind, name) AS (
  SELECT slot_type || ' slots', slot_name::text FROM pg_replication_slots WHERE slot_name !~ '^hivemind_'
  UNION ALL
  SELECT 'origins', roname FROM pg_replication_origin WHERE roname !~ '^pg_[0-9]'
  UNION ALL
  SELECT 'commit times', name FROM pg_settings WHERE name = 'track_commit_timestamp' AND setting = 'on'
), of_database (kind, name) AS (
  SELECT 'subscriptions', quote_ident(subname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
    WHERE datname = current_database()
  UNION ALL
  SELECT 'materialized views', oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated
  UNION ALL
  SELECT 'invalid indexes', indexrelid::regclass::text FROM pg_index JOIN pg_class ON oid = indexrelid
    WHERE NOT indisvalid AND relkind = 'i'
  UNION ALL
  SELECT 'unlogged tables', oid::regclass::text FROM pg_class
    WHERE relkind = 'r' AND relpersistence = 'u' AND current_setting('hivemind.was_killed', true) <> ''
  UNION ALL
  SELECT 'extension tables', c.oid::regclass::text
    FROM members JOIN pg_class c ON classid = 'pg_class'::regclass AND c.oid = objid JOIN pg_extension e ON e.oid = refobjid
    WHERE relkind = 'r' AND c.oid <> ALL (coalesce(extconfig, '{}')) AND pg_relation_size(c.oid) > 0
  UNION ALL
  SELECT 'system schemas', pg_describe_object(classid, objid, 0) FROM (
      SELECT 'pg_class'::regclass AS classid, oid AS objid, relnamespace AS schema FROM pg_class
      UNION ALL SELECT 'pg_proc'::regclass, oid, pronamespace FROM pg_proc
      UNION ALL SELECT 'pg_operator'::regclass, oid, oprnamespace FROM pg_operator
      UNION ALL SELECT 'pg_collation'::regclass, oid, collnamespace FROM pg_collation
      UNION ALL SELECT 'pg_ts_config'::regclass, oid, cfgnamespace FROM pg_ts_config
      UNION ALL SELECT 'pg_ts_dict'::regclass, oid, dictnamespace FROM pg_ts_dict
      UNION ALL SELECT 'pg_type'::regclass, oid, typnamespace FROM pg_type WHERE typrelid = 0 AND typcategory <> 'A'
    ) objects JOIN pg_namespace n ON n.oid = schema
    WHERE objid >= 16384 AND nspname IN ('pg_catalog', 'information_schema')
      AND (classid, objid) NOT IN (SELECT classid, objid FROM members)
  UNION ALL
  SELECT 'transaction IDs', format('%s.%I', attrelid::regclass, attname) FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND NOT relispartition AND attnum > 0
      AND atttypid = ANY ('{xid,xid8,pg_snapshot,txid_snapshot}'::regtype[])
), texts (rank, kind, text) AS (
  VALUES
    (1, 'logical slots', 'Logical replication slots are dropped: %s. Stop the writers and let the consumers catch up '
      'before the upgrade. Afterwards, create each slot with pg_create_logical_replication_slot() before writes resume, '
      'or have its consumer copy all data again'),
    (2, 'physical slots', 'Physical replication slots are dropped: %s. Afterwards, create each slot again, and rebuild '
      'its standby from a new base backup'),
    (3, 'subscriptions', 'Subscriptions in database %2$s are disabled and lose their position: %1$s. To resume one, '
      'truncate its tables, then run ALTER SUBSCRIPTION name ENABLE and ALTER SUBSCRIPTION name REFRESH PUBLICATION'),
    (4, 'origins', 'Replication origins are dropped: %s. Note their positions in pg_replication_origin_status first'),
    (5, 'unlogged tables', 'Unlogged tables in database %2$s are empty, because the server did not shut down cleanly: %1$s'),
    (6, 'system schemas', 'Objects in the system schemas of database %2$s are dropped: %1$s. Create them again afterwards'),
    (7, 'extension tables', 'Tables of extensions in database %2$s are reset to what a new installation has: %1$s'),
    (8, 'invalid indexes', 'Invalid indexes in database %2$s are dropped: %1$s. REINDEX keeps them'),
    (9, 'materialized views', 'Materialized views in database %2$s are refreshed from the current data: %1$s'),
    (10, 'transaction IDs', 'Transaction IDs start again, so those stored in database %2$s lose their meaning: %1$s'),
    (11, 'commit times', 'The commit times of existing rows are lost (%s)')
)
SELECT regexp_replace(format(
    text,
    array_to_string((array_agg(name ORDER BY name))[:10], ', ') || CASE WHEN count(*) > 10 THEN format(' and %s more', count(*) - 10) ELSE '' END,
    current_database()
  ), '\s', ' ', 'g')
  FROM (SELECT * FROM of_server WHERE current_database() = 'template1' UNION ALL SELECT * FROM of_database) found
  JOIN texts USING (kind) GROUP BY rank, text ORDER BY rank
