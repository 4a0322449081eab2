include:
  - parts/db.yaml
  - path: [parts/cache.yaml]
    env_file: parts/cache.env
services:
  web:
    image: nginx
    depends_on: [db, cache]
