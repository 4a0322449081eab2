"""Reconcilers that start and finish runs: jobs, volume backups, pipelines and pull request previews.

backups.py               starts scheduled volume backups, retries failed ones, and fails backups whose node is lost
jobs.py                  starts the scheduled runs of jobs, raises their alerts, and prunes the oldest finished runs
pipeline_schedules.py    starts the runs of CI/CD pipelines that have a cron schedule
pipelines.py             assigns CI/CD pipeline runs to nodes, and ends a run once its deployment has ended
previews.py              starts waiting pull request previews, ends expired ones, and empties their namespaces
schedule_rewind.py       rewinds job, backup and pipeline schedules that a wrong clock has advanced into the future
runs.py                  starts the task attempts of job and hook runs, until each run has completed or timed out
backup_verifications.py  schedules the verification of each volume's newest backup, according to `verify_schedule`
"""
