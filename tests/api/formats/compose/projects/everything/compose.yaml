name: everything
x-common: &common
  restart: unless-stopped
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}
services:
  web:
    <<: *common
    image: nginx:${TAG}
    command: nginx -g 'daemon off;'
    entrypoint: ["/docker-entrypoint.sh"]
    env_file:
      - web.env
      - path: missing.env
        required: false
    environment:
      - PORT=8080
      - PASSWORD
      - NOT_SET
      - "LITERAL=$$HOME ${UNSET:-fallback} ${TAG:+tagged}"
    ports:
      - "80"
      - "127.0.0.1:8080:80"
      - "[::1]:8081:80/udp"
      - 9000-9002:9000-9002
      - target: 443
        published: "8443"
        host_ip: 0.0.0.0
        protocol: tcp
        mode: host
    volumes:
      - data:/data
      - ./conf:/etc/nginx/conf.d:ro
      - /var/run/docker.sock:/var/run/docker.sock
      - /cache
      - type: tmpfs
        target: /run
        tmpfs: {size: 64m}
      - {type: volume, source: data, target: /part, volume: {subpath: a/b, nocopy: true}}
    depends_on:
      db: {condition: service_healthy, restart: true}
      cache: {condition: service_started}
    secrets:
      - password
      - {source: password, target: /etc/other, uid: "103", mode: "0440"}
    configs:
      - source: settings
        target: /etc/settings.toml
    healthcheck: {test: curl -f localhost, interval: 1m30s, timeout: 10s, retries: 3, start_period: 40s}
    extra_hosts: ["host.docker.internal:host-gateway", "v6=::1"]
    ulimits: {nproc: 65535, nofile: {soft: 20000, hard: 40000}}
    sysctls: {net.core.somaxconn: "1024"}
    cap_add: [NET_ADMIN]
    devices: ["/dev/ttyUSB0:/dev/modem:rw", "/dev/fuse"]
    shm_size: 128mb
    stop_signal: SIGTERM
    tmpfs: [/tmp, "/scratch:size=10m"]
    read_only: true
    init: true
    user: "1000:1000"
    working_dir: /srv
    hostname: web
    dns: 1.1.1.1
    labels: {com.example.team: front}
    deploy:
      replicas: 3
      labels: [tier=front]
      resources: {limits: {cpus: "0.5", memory: 256M, pids: 100}, reservations: {memory: 64M}}
      restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3}
      update_config: {parallelism: 2, delay: 10s, order: start-first}
      placement: {constraints: [node.labels.disk == ssd], preferences: [{spread: node.labels.zone}]}
  db:
    image: postgres
    healthcheck: {test: ["CMD", pg_isready], interval: 5s}
    networks:
      back: {aliases: [database]}
  cache:
    image: redis
    networks: [back]
  debug:
    image: busybox
    profiles: [debug]
volumes:
  data:
  shared: {external: true}
networks:
  back: {internal: true}
secrets:
  password: {environment: PASSWORD}
configs:
  settings:
    content: |
      tag = "${TAG}"
