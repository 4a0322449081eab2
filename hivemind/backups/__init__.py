"""The leader's share in the backup policy. Nodes read the volumes: see `runtime.backups.capture`.

driver.py       begins the backups that are due, and records their results
run.py          one backup: waits for deploys, has the volumes captured, writes the manifest, prunes
consistency.py  captures a stack's volumes by the best method that works
presets.py      which volumes can be backed up as a dump
verify_driver.py  begins the restore tests that are due, and deletes their clones
verify_run.py   one restore test; verify_plan.py: how much of a stack it can run
retention.py    the recovery points that outlast the retention
"""
