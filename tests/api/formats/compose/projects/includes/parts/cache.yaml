services: {cache: {image: "redis:${VERSION:-16}"}}
