---
# Source: shop/charts/memory/templates/cache.yaml
apiVersion: v1
kind: ConfigMap
metadata: {name: memory-cache}
data: {size: "64", region: eu, name: shop/charts/memory/templates/cache.yaml}

---
# Source: shop/charts/second/templates/cache.yaml
apiVersion: v1
kind: ConfigMap
metadata: {name: second-cache}
data: {size: "8", region: eu, name: shop/charts/second/templates/cache.yaml}

---
# Source: shop/templates/web.yaml
apiVersion: v1
kind: ConfigMap
metadata: {name: files}
data:
  settings.toml: "region = \"eu\"\n"
  list.txt: |
    one
    two
  none: "true"

---
# Source: shop/templates/web.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web-53f77ce7
  namespace: blog
  labels:
    app.kubernetes.io/name: shop
    app.kubernetes.io/instance: "web"
    app.kubernetes.io/version: 4.5
spec:
  replicas: 3
  template:
    metadata:
      annotations:
        sizes: "1024"
        removed: "{\"b\":2}"
        new: "yes"
    spec:
      containers:
        - name: web
          image: "nginx:4.5"
          env:
            - {name: A, value: "1"}
            - {name: B, value: "2"}
