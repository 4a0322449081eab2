"""Saves stack objects to recovery points, and restores them. See `consensus.model.restore`.

objects.py     collects the objects of a namespace; contents.py: adds its secrets
deploys.py     adds the current deploy, and the state of its migrations
submission.py  reads a recovery point, admits its restore, and records it
images.py      gives a restore other images than those of its recovery point
host_paths.py  the host paths that a restore replaces, and the excluded files that it keeps
forecast.py    warns that the restored stack could not start
selection.py   guards the choice of the newest recovery point
misplaced_data.py  returns saved databases to their volumes
swap.py        turns saved contents into operations, and commits them; values.py: those for secrets and config files
settings.py    saves and restores the settings, with the variables of a git stack
data_rollback.py  the restore that undoes a deploy with its migration
cloning.py     the restore of a stack into an isolated namespace
calls.py       the requests on whose behalf the leader restores
"""
