{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "spillgate.name" . }}
  labels: {{- include "spillgate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "spillgate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 8471, protocol: UDP }]
      from:
        - podSelector:
            matchLabels: {{- include "spillgate.selector" . | nindent 14 }}
    - ports:
        - { port: 8470, protocol: TCP }
        {{- if .Values.redisProtocol }}
        - { port: 8472, protocol: TCP }
        {{- end }}
      {{- with .Values.networkPolicy.from }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
