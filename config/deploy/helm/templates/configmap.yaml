apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "spillgate.name" . }}
  labels: {{- include "spillgate.labels" . | nindent 4 }}
data:
  spillgate.toml: {{ include "spillgate.config" . | quote }}
