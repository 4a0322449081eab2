"""The leader's side of the backup policy. Nodes read the volumes: see `runtime.backups.capture`.

driver.py       starts due backups, and records their results
checker.py      keeps the recorded checks of recovery points current between backups
run.py          one backup: waits for deploys, has the volumes captured, writes the manifest, prunes
consistency.py  captures a stack's volumes by the best method that works
images.py       has nodes store a stack's registry images
presets.py      which volumes can be backed up as a dump
verify_driver.py  starts due restore tests, and deletes their clones
verify_run.py   one restore test; verify_plan.py: how much of a stack it can run
read_back.py    reads a point, its images and WAL without a restore, whole or in rotation
retention.py    the recovery points that outlast the retention
"""
