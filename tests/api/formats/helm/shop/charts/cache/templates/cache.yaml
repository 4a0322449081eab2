apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .Chart.Name }}-cache}
data: {size: {{ .Values.size | quote }}, region: {{ .Values.global.region }}, name: {{ .Template.Name }}}
