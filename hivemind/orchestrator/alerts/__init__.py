"""Alerts that the leader derives from the cluster state.

floating_address_alerts.py  monitors floating IP addresses on a LAN, by polling the nodes that may hold each one
failure_alerts.py           raises and resolves alerts about failing apps, failed rollouts, and lost or degraded nodes
vulnerability_alerts.py     raises alerts when a vulnerability database update reveals policy violations in running
                            images
job_alerts.py               raises alerts about scheduled jobs whose runs fail or cannot start
misplaced_data_alerts.py    raises an alert when a database writes its data outside its volumes
owner_alerts.py             raises an alert for each pipeline or schedule that has stopped for lack of an authorized
                            owner
split_source_alerts.py      raises an alert for each volume whose files another mount should show, but does not
secret_reference_alerts.py  raises an alert for each app and job whose spec has an unresolved secret reference
"""
