"""Waits for replicas, deployments and drains, and says why they do not finish.

app_progress.py         waits for the replicas of an app
deployment_progress.py  waits for a deployment and for the replicas that it started, or undoes it
diagnosis.py            why the containers of an app do not serve
drain_progress.py       waits until a node is drained, and shows the containers that block the drain
polling.py              polls the API until a condition holds
reboot_progress.py      follows a reboot of machines
rollout_progress.py     waits for the steps of a deployment, and shows them
upgrade_progress.py     follows an upgrade of the cluster
"""
