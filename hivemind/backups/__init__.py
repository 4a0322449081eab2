"""Coordinates stack backups and restore tests on the leader.

The nodes read the volumes: see `runtime.backups.capture`. Each backup of a stack creates a recovery point in the backup
repository.

driver.py       starts due backups, and records their results
checker.py      rechecks between backups that the repository still has each recovery point
run.py          runs one backup: waits for deploys, captures the volumes, writes the manifest, prunes
consistency.py  captures a stack's volumes with the most consistent method that works
images.py       directs nodes to store a stack's images in the repository
presets.py      detects which volumes can be backed up as a database dump
verify_driver.py  starts due restore tests (trial restores into a clone), and deletes the clones
verify_run.py   runs one restore test; verify_plan.py: decides how much of a stack a test can run
read_back.py    downloads and verifies a recovery point's data, images and WAL, fully or in parts
retention.py    selects the recovery points to keep beyond the retention policy
"""
