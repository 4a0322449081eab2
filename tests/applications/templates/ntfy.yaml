# slogan: A notification server with long-lived streams and SQLite.
# port: 80

services:
  web:
    image: REGISTRY/ntfy
    command: [serve]
    environment:
      - SERVICE_URL_WEB_80
      - NTFY_BASE_URL=${SERVICE_URL_WEB}
      - NTFY_BEHIND_PROXY=true
      - NTFY_KEEPALIVE_INTERVAL=5m
      - NTFY_AUTH_FILE=/var/lib/ntfy/users.db
      - NTFY_CACHE_FILE=/var/cache/ntfy/messages.db
      # The writer publishes more than ntfy allows one visitor by default.
      - NTFY_VISITOR_REQUEST_LIMIT_BURST=100000
    volumes: ["users:/var/lib/ntfy/", "messages:/var/cache/ntfy"]
    healthcheck:
      {test: "wget -qO- http://localhost/v1/health | grep true", interval: 60s, timeout: 10s, retries: 3, start_period: 40s}
