apiVersion: v2
name: shop
version: 1.2.3
appVersion: "4.5"
dependencies:
  - {name: cache, version: 0.1.0, repository: "file://charts/cache", condition: cache.enabled, alias: memory, import-values: [sizes]}
  - {name: cache, version: 0.1.0, repository: "file://charts/cache", condition: second.enabled, alias: second}
