"""Waits for what a deploy has begun, and says why it does not finish.

app_progress.py         waits for the replicas of an app
deployment_progress.py  waits for a deployment and for the replicas that it started, or undoes it
diagnosis.py            why the containers of an app do not serve
polling.py              polls the API until a condition holds
release_progress.py     waits for the hooks and the apps of a release
rollout_progress.py     waits for the steps of a deployment, and shows them
run_progress.py         waits for the run of a job
"""
