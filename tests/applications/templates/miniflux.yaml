# slogan: A feed reader with generated passwords and PostgreSQL.
# port: 8080

services:
  web:
    image: REGISTRY/miniflux:latest
    depends_on: {db: {condition: service_healthy}}
    environment:
      - SERVICE_URL_WEB
      - BASE_URL=${SERVICE_URL_WEB}
      - LISTEN_ADDR=0.0.0.0:8080
      - DATABASE_URL=postgres://${SERVICE_USER_POSTGRES}:${SERVICE_PASSWORD_POSTGRES}@db/feeds?sslmode=disable
      - RUN_MIGRATIONS=1
      - CREATE_ADMIN=1
      - ADMIN_USERNAME=${SERVICE_USER_ADMIN}
      - ADMIN_PASSWORD=${SERVICE_PASSWORD_64_ADMIN}
      - BATCH_SIZE=${BATCH_SIZE:-100}
    healthcheck: {test: "wget -q -O /dev/null http://127.0.0.1:8080/", interval: 5s, timeout: 20s, retries: 10}
  db:
    image: REGISTRY/postgres:18
    environment:
      POSTGRES_DB: feeds
      POSTGRES_USER: ${SERVICE_USER_POSTGRES}
      POSTGRES_PASSWORD: ${SERVICE_PASSWORD_POSTGRES}
    volumes: ["database:/var/lib/postgresql"]
    healthcheck: {test: "pg_isready -U $$POSTGRES_USER -d feeds", interval: 5s, timeout: 20s, retries: 10}
