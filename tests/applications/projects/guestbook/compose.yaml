x-django: &django
  build: .
  restart: unless-stopped
  environment:
    DOMAIN: ${DOMAIN}
    SECRET_KEY: ${SECRET_KEY}
    DB_PASSWORD: ${DB_PASSWORD}
  depends_on:
    migrate: {condition: service_completed_successfully}
    redis: {condition: service_started}

services:
  migrate:
    <<: *django
    command: django-admin migrate
    restart: "no"
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *django
    volumes: ["media:/media"]
    healthcheck: {test: "wget -q -O /dev/null http://localhost:8000/", interval: 5s}
    x-hivemind: {routes: ["${DOMAIN}=8000"]}
  worker:
    <<: *django
    command: celery --app book.tasks worker --concurrency 1
    volumes: ["media:/media"]
  scheduler:
    <<: *django
    command: celery --app book.tasks beat --schedule /tmp/schedule
  db:
    image: REGISTRY/postgres:18
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes: ["database:/var/lib/postgresql"]
    healthcheck: {test: "pg_isready -h 127.0.0.1 -U postgres", interval: 5s, retries: 10}
  redis:
    image: REGISTRY/redis:7
    restart: unless-stopped
    command: --appendonly yes --protected-mode no
    volumes: ["queue:/data"]

volumes:
  database:
  media:
  queue:
