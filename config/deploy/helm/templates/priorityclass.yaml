{{- with include "spillgate.ownPriorityClass" . }}
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ . }}
  labels: {{- include "spillgate.labels" $ | nindent 4 }}
# the highest that is not reserved for Kubernetes itself
value: 1000000000
description: The rate limiter, which applications must not preempt
{{- end }}
