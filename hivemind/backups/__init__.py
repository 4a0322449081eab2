"""Coordinates stack backups and restore tests on the leader.

The nodes read the volumes: see `runtime.backups.capture`. Each backup of a stack creates a recovery point in the backup
repository.

backup_scheduler.py         starts due backups, and records their results
repository_checker.py       rechecks between backups that the repository still has each recovery point
backup_run.py               runs one backup: waits for deploys, captures the volumes, writes the manifest, prunes
inventory_recording.py      writes the inventory of what the cluster retains in the repository
consistent_capture.py       captures a stack's volumes with the most consistent method that works
images.py                   directs nodes to store a stack's images in the repository
site_files.py               finds the files that a PHP site has outside its volumes, which a backup lacks
dump_presets.py             detects which volumes can be backed up as a database dump
restore_test_driver.py      starts due restore tests (trial restores into a clone), and deletes the clones
restore_test_run.py         runs one restore test; restore_test_plan.py: decides how much of a stack a test can run
recovery_point_verifier.py  downloads and verifies a recovery point's data, images and WAL, fully or in parts
retention_safeguards.py     selects the recovery points to keep beyond the retention policy
"""
