services:
  web:
    image: nginx
    command: [a, b]
    environment: {A: "1", B: "2", C: "3"}
    ports: ["80:80", "81:81"]
    volumes: [data:/data, ./one:/one]
    labels: [a=1]
    cap_add: [NET_ADMIN]
    dns: [1.1.1.1]
    logging: {driver: json-file, options: {max-size: 1m}}
    depends_on: [db]
    healthcheck: {test: one, interval: 5s}
  db: {image: postgres, environment: [X=1]}
volumes: {data: {}}
