"""Reconcilers for stack deploys and restores. `hivemind/stack_drivers` executes their steps.

restore_forecast.py   predicts whether and where a restored stack could start, before the running one is stopped
restore_placement.py  chooses the nodes for restored volumes: where their data is, or where their apps would run
restores.py           decides the next step of restoring a stack from a backup
stack_deploys.py      decides the next step of a stack deploy: start, finish, succeed, roll back or fail
undo_copy_expiry.py   expires the old volume data that was kept for undoing a restore or a deploy
queued_operations.py  resumes queued operations once their conflicts have ended, and alerts about long waits
"""
