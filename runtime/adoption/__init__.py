"""Takes over the Docker Compose projects that run on this node (see `consensus.model.adoption`).

survey      finds a project by its labels, and describes it for the plan of a deploy
inspection  reads a container's connections from Docker's inspection data
moved_sources  finds the mounted folders that were renamed or replaced since a container started
containers  stops a project's containers, and restores them
copies      copies a project's volumes and folders
journals    finds the SQLite journals that a stopped container has outside its mounts
node        performs the steps of this node's adoptions
returns     raises an alert while an adopted project runs again
"""
