# slogan: A git server with PostgreSQL, files and a published SSH port.

services:
  web:
    image: REGISTRY/gitea:latest
    depends_on: {db: {condition: service_healthy}}
    environment:
      - SERVICE_URL_WEB_3000
      - GITEA__database__DB_TYPE=postgres
      - GITEA__database__HOST=db
      - GITEA__database__NAME=gitea
      - GITEA__database__USER=${SERVICE_USER_POSTGRES}
      - GITEA__database__PASSWD=${SERVICE_PASSWORD_POSTGRES}
    ports: ["22222:22"]
    # Coolify's template has the two empty volumes too.
    volumes: ["files:/data", "timezone:/etc/timezone:ro", "localtime:/etc/localtime:ro"]
    healthcheck: {test: [CMD, curl, -f, "http://127.0.0.1:3000"], interval: 2s, timeout: 10s, retries: 15}
  db:
    image: REGISTRY/postgres:18
    environment:
      POSTGRES_DB: gitea
      POSTGRES_USER: ${SERVICE_USER_POSTGRES}
      POSTGRES_PASSWORD: ${SERVICE_PASSWORD_POSTGRES}
    volumes: ["database:/var/lib/postgresql"]
    healthcheck: {test: "pg_isready -U $$POSTGRES_USER -d gitea", interval: 5s, timeout: 20s, retries: 10}
