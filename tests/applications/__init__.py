"""A test bed of real applications, which run on Hivemind and under docker compose.

application  what each application provides, and the writer that records acknowledged writes
gitea, guestbook, miniflux, ntfy, wordpress
             the applications, as their users see them
histories    runs the simulation's random histories on real hosts
images       their images, built from packages and from the files in `image_files`
platforms    install, update and reboot them, from `templates` and `projects`
visitor      reaches a domain over HTTPS without DNS
"""
