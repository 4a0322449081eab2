"""Queries about rollouts: when a new version of an app or job may start, its progress and its deadline.

database_passwords.py          queries for rotating the password of a database that was created with `hivemind database
                               add`
first_start.py                 checks whether the first replicas of a new app are working
job_dependencies.py            evaluates the dependencies that a scheduled job's new version awaits before it runs
rollout_deadline.py            computes a rollout's progress deadline, after which the rollout fails
rollout_progress.py            measures the progress of an app's deployment, for the leader and for users
secret_and_config_rollouts.py  finds new versions of secrets and configs that must be rolled out to an app automatically
singleton_services.py          detects compose services that must not run twice in an update: one replica, no port
"""
