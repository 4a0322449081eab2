"""The deploy engine: deploys Compose projects, Kubernetes manifests and Helm releases, each as one atomic change.

`deploying.deploy` runs the stages: render, adapt, plan, check and commit. Each entry imports only those below it.

stack_removal.py  plans the deletion of a stack
deploying.py      runs the stages for a stack or manifests
rendering.py      reads the renderer's inputs from the cluster state, and completes its result
commit/           commits a plan atomically, with the records of its deploy
rollback/         plans the return to saved objects
check/            refuses a deploy, or warns about its effects
plan/             compares the desired objects with the cluster state, and lists the changes
adapt/            adapts the desired objects to a clone, a preview or the cluster
settings/         stores, patches and validates a stack's settings
render/           the pure function from files and settings to objects
model/            the values that all stages share
"""
