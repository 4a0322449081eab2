"""Adoption: takes over the Docker Compose projects that run on this node (see `consensus.model.adoption`).

inventory   finds a project by its labels, and describes it for planning a deploy
inspection  reads a container's networks and links from Docker's inspect output
moved_sources  finds bind-mounted folders that were renamed or replaced since a container started
containers  stops a project's containers, and restores them
copies      copies a project's volumes and folders
journals    finds SQLite journals that a stopped container has outside its mounts
node        performs the steps of this node's adoptions
restart_alert  raises an alert if an adopted project's original containers are running again
"""
