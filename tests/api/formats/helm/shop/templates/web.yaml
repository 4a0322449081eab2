{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "shop.labels" . | sha256sum | trunc 8 | printf "%s-%s" .Release.Name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shop.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  template:
    metadata:
      annotations:
        sizes: {{ .Values.large | toString | quote }}
        removed: {{ .Values.removed | toJson | quote }}
        new: {{ .Capabilities.APIVersions.Has "apps/v1" | ternary "yes" "no" | quote }}
    spec:
      containers:
        - name: web
          image: "{{ .Values.image.repository }}:{{ $tag }}"
          env:
            {{- range $name, $value := dict "B" 2 "A" 1 }}
            - {name: {{ $name }}, value: {{ $value | quote }}}
            {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: files}
data:
  settings.toml: {{ tpl .Values.settings . | quote }}
  {{- (.Files.Glob "files/*").AsConfig | nindent 2 }}
{{- if not (.Files.Glob "none/*") }}
  none: "true"
{{- end }}
