# The manual's page operate/kubernetes.md has the procedures.

image:
  # Required: where you pushed the image, such as registry.example.com/epochd.
  repository: ""
  # Default: the version that the chart was packaged with. It may end in @sha256:….
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of the Kubernetes objects. Default: the release's name, followed by -epochd unless it already
# contains that. The name is part of the nodes' addresses, so it cannot change later.
fullnameOverride: ""
clusterDomain: cluster.local

# The number of nodes. Three tolerate one failure, and five tolerate two.
replicas: 3

# Each worker gets a token in the Secret NAME-worker-WORKER, and may acquire and read the scopes with its
# prefix. A prefix has no wildcards, but "*" alone covers all scopes. Narrowing a prefix takes the wider
# permission back. Any other change, or removing an entry, revokes nothing: use `epochctl permission`.
workers:
  - name: worker
    prefix: jobs/

# Kubernetes allows no later change of a StatefulSet's volumes, here or under `backups`.
data:
  size: 10Gi
  # Default: the cluster's default class.
  storageClass: ""

# Each node writes backups to a second volume.
backups:
  enabled: true
  interval: 1h
  keep: 24
  size: 10Gi
  storageClass: ""
  # A ReadWriteMany claim that all nodes share, instead of one claim for each node.
  existingClaim: ""

# By default, the forming Job makes a CA, and certifies a key that each node made itself.
tls:
  # More names under which clients reach the nodes, such as a load balancer's.
  extraNames: []
  # Your own Secret, with tls.crt, tls.key and ca.crt.
  existingSecret: ""
  certManager:
    # An issuer that fills in ca.crt, such as {kind: ClusterIssuer, name: internal}.
    issuerRef: {}

forming:
  # How long a Job waits for the nodes. It tries three times, except for the Job that restarts the pods.
  waitSeconds: 600
  # When to renew certificates that expire soon.
  renewSchedule: "17 3 * * *"
  # When to replace nodes that lost their volume, such as "*/10 * * * *". Default: only on your command.
  replaceSchedule: ""
  podLabels: {}
  podAnnotations: {}
  resources:
    requests: { cpu: 50m, memory: 64Mi }

# The Service NAME-client, which has only the ready nodes.
service:
  type: ClusterIP
  annotations: {}

# Objects for the Prometheus operator.
prometheus:
  # The Secret whose key `token` holds a token with the verb `metrics`. Setting this value adds a
  # ServiceMonitor.
  tokenSecret: ""
  # Adds the alert rules. They cover all clusters that one Prometheus scrapes.
  rules: false
  # The labels by which your Prometheus selects the ServiceMonitor and the rules.
  labels: {}

# Whether pods must be spread over hosts and zones: `required` or `preferred`. With `hosts: preferred`, the
# failure of one host can take down a majority.
spread:
  hosts: required
  # With `required`, pods run only on hosts that have a zone label.
  zones: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""

# No CPU limit: a throttled leader misses its heartbeats.
resources:
  requests: { cpu: 500m, memory: 1Gi }
podLabels: {}
podAnnotations: {}
# If the platform assigns the ids, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }

# The API server's issuer, if workers log in as service accounts. The nodes then get a token to fetch its keys.
# They send that token only to the API server, and not to a cloud's public issuer.
serviceAccountIssuer: ""
# Any other setting of `epochd serve`, such as {name: EPOCHD_LOG, value: debug}, and the files that it needs.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
