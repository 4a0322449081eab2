"""The catalogue's default sources, by name."""

PUBLIC_SOURCES = {
    "coolify": "https://github.com/coollabsio/coolify",
    "dokploy": "https://github.com/Dokploy/templates",
}
