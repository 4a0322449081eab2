"""Error isolation for the daemon: an unexpected error affects only the object that caused it.

The daemon consists of components, such as the agent or the proxy. A component works on units, such as tasks, apps,
routes or alert receivers.

error_boundary  pure: catches one unit's error, and reports it to the component in which the code runs
restarts        restarts a component or a long-lived unit after an error
workers         runs one task for each key of a changing set, such as each alert receiver
failures        tracks current unexpected errors, for alerts, health and metrics
problems        tracks expected failures that persist, for alerts
supervisor      starts the components, each with its own failure record
"""
