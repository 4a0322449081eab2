"""Adoption: takes over the Docker Compose projects that run on this node (see `consensus.model.compose_adoption`).

inventory           finds a project by its labels, and describes it for planning a deploy
inspect_output      reads a container's networks and links from Docker's inspect output
moved_bind_sources  finds bind-mounted folders that were renamed or replaced since a container started
stop_and_restore    stops a project's containers, and restores them
volume_copy         copies a project's volumes and folders
sqlite_journals     finds SQLite journals that a stopped container has outside its mounts
adoption_runner     performs the steps of this node's adoptions
restart_alert       raises an alert if an adopted project's original containers are running again
"""
