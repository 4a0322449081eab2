services:
  web:
    image: nginx:alpine
    command: c
    environment: [B=two, "D=4"]
    ports: !override ["82:82"]
    volumes: [other:/data, ./two:/two]
    labels: {b: "2"}
    cap_add: [NET_ADMIN, SYS_TIME]
    dns: 8.8.8.8
    logging: {driver: local, options: {max-file: "2"}}
    healthcheck: {test: [CMD, two]}
    depends_on: {db: {condition: service_healthy}}
  db:
    environment: !reset {}
  more: {image: busybox}
volumes: {other: {}}
