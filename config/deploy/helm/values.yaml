# Limits and rules, as in spillgate.toml. Changes apply without a restart.
config: |
  [[limit]]
  name = "api"
  rate = "100/s"

image:
  repository: spillgate
  # default: the chart's appVersion
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of your own secret with the keys cluster.secret (`spillgate secret`) and api.token (`openssl rand -hex 32`).
# By default, the chart creates a secret and keeps it. Set this if charts are rendered without access to the cluster
# (Argo CD, `helm template`), because each rendering would create a new secret.
existingSecret: ""

# Also answer Redis clients, on port 8472
redisProtocol: false

# How many pods evictions must leave running. Must be a number: Kubernetes accepts no percentage for the pods of a
# DaemonSet.
minAvailable: 1

# When a node stops, it first sends its counts to the others, which takes a few seconds at most.
terminationGracePeriodSeconds: 30

resources:
  requests: { cpu: 50m, memory: 64Mi }

nodeSelector: {}
tolerations: []
