"""Commands for apps, deployments, jobs and pipelines.

app.py             ``hivemind app …``
deploy.py          ``hivemind app deploy|plan``
deployment.py      ``hivemind deployment …``
job.py             ``hivemind job …``
pipeline.py        ``hivemind pipeline …``
priority_class.py  ``hivemind priority-class …``
replicas.py        ``hivemind app scale|stop|start|restart``
requests.py        ``hivemind app requests``
run.py             ``hivemind run``
run_once.py        ``hivemind run --rm`` and ``run -it``: runs a one-off container until its command exits
update.py          ``hivemind app update|history|diff|rollback``: updates an app, and manages its revisions
"""
