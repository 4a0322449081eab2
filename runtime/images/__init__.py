"""Manages the images on this node.

records   remembers on disk which images Hivemind pulled, and when each was last used
needs     pure: the images that containers, jobs and kept revisions of apps need
layers    pure: the space that the removal of images frees
cleaner   garbage-collects unused images, by age and by free disk space
node      `NodeImages`: lists, pulls and removes the images of this node for users
peer_images  fetches an image from another node when its registry has dropped it
results   the values and errors that it returns
"""
