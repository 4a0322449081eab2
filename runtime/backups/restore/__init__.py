"""This node's work in restoring a stack from a backup. See `consensus.model.restore`.

restore_runner         watches the cluster's state, runs and retries the restore steps, and reports their results
database_check         checks the databases of restore tests
host_path_restores     downloads and applies the host paths that restores have assigned to this node
recovery_point_replay  replays the archived WAL on top of a recovery point
schedule_sources       reads a recovered volume from its scheduled backups or its WAL archive
volume_fetch           fills the new copy of a volume, and loads a database dump after the copy is swapped in
"""
