# slogan: A blog with MariaDB, uploads and a maintenance mode.

services:
  web:
    image: REGISTRY/wordpress:latest
    depends_on: [db]
    environment:
      - SERVICE_URL_WEB
      - WORDPRESS_DB_HOST=db
      - WORDPRESS_DB_NAME=blog
      - WORDPRESS_DB_USER=${SERVICE_USER_MARIADB}
      - WORDPRESS_DB_PASSWORD=${SERVICE_PASSWORD_MARIADB}
    volumes: ["files:/var/www/html"]
    healthcheck: {test: [CMD, curl, -f, "http://127.0.0.1"], interval: 2s, timeout: 10s, retries: 10}
  db:
    image: REGISTRY/mariadb:10
    environment:
      MYSQL_DATABASE: blog
      MYSQL_USER: ${SERVICE_USER_MARIADB}
      MYSQL_PASSWORD: ${SERVICE_PASSWORD_MARIADB}
    volumes: ["database:/var/lib/mysql"]
    healthcheck:
      {test: "mariadb -h 127.0.0.1 -u $$MYSQL_USER -p$$MYSQL_PASSWORD -e 'DO 1'", interval: 5s, timeout: 20s, retries: 10}
