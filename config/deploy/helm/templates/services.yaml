{{- $name := include "spillgate.name" . }}
{{- $policy := (.Values.service).internalTrafficPolicy | default "Cluster" }}
# for applications
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "spillgate.labels" . | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- include "spillgate.texts" . | nindent 4 }}
  {{- end }}
spec:
  selector: {{- include "spillgate.selector" . | nindent 4 }}
  internalTrafficPolicy: {{ $policy }}
  {{- if and (eq $policy "Cluster") (eq (include "spillgate.kind" .) "DaemonSet") }}
  {{- if semverCompare ">=1.34.0-0" .Capabilities.KubeVersion.Version }}
  trafficDistribution: PreferSameNode
  {{- else if semverCompare ">=1.31.0-0" .Capabilities.KubeVersion.Version }}
  trafficDistribution: PreferClose
  {{- end }}
  {{- end }}
  ports:
    - { name: http, port: 8470, targetPort: http }
    {{- if .Values.redisProtocol }}
    - { name: redis, port: 8472, targetPort: redis }
    {{- end }}
---
# for the pods and for Prometheus: has all pods, even before they are ready
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "spillgate.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "spillgate.selector" . | nindent 4 }}
  ports:
    - { name: peers, port: 8471, protocol: UDP, targetPort: peers }
    - { name: http, port: 8470, targetPort: http }
