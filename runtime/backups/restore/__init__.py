"""This node's work in restoring a stack from a backup. See `consensus.model.restore`.

restore_runner     watches the cluster's state, runs and retries the restore steps, and reports their results
database_check.py  checks the databases of restore tests
excluded_files     carries the live files that backups exclude over into the restored data
schedule_sources   reads a recovered volume from its scheduled backups or its WAL archive
volume_fetch       fills the new copy of a volume, and loads a database dump after the copy is swapped in
"""
