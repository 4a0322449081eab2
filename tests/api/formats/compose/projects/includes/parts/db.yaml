services: {db: {image: "postgres:${VERSION:-16}", volumes: ["./data:/data"], env_file: db.env}}
