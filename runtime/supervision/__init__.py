"""Contains an unexpected error to the object that caused it.

The daemon consists of parts, such as the agent or the proxy. A part works on units: tasks, apps, routes, receivers.

containment  pure: catches the error of one unit, and hands it to the part in which the code runs
restarts     restarts a part or a long-lived unit after an error
workers      runs a task for each wanted key, such as each receiver of alerts
failures     tracks current failures, for alerts, health and metrics
problems     tracks expected failures that last, for alerts
supervisor   starts the parts, each with its own record of failures
"""
