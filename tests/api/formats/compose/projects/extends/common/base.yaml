services:
  app:
    extends: {service: root}
    environment: {LEVEL: info, ROLE: none}
    volumes: ["./files:/files"]
    depends_on: {db: {condition: service_healthy}}
    links: ["db:database"]
  root:
    image: app:1
    restart: always
    environment: {ROOT: "yes"}
