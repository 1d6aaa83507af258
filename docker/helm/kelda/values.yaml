# No image is published: build it from the repository's Dockerfile and push it to your registry.
image:
  repository: kelda
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of brokers. A pod's ordinal is its node id.
replicas: 3
# The first pods are also the voters of the metadata quorum. Cannot change after the installation.
controllers: 3
# To lower `replicas`, run `kelda broker decommission` for each removed node id, and list it here.
decommissioned: []

# Broker settings under Kafka's names, such as `log.retention.hours: 72`. They are stored in a
# ConfigMap; pass secret values through `env` or `envFrom`.
config: {}

tls:
  # TLS for clients, and mutual TLS between nodes.
  enabled: false
  # An existing Secret. Nodes load a renewed certificate without a restart.
  secretName: ""
  # The Secret's entry with the private key and certificate chain, in PEM format.
  keystoreKey: tls-combined.pem
  # The Secret's entry with the CA certificates.
  truststoreKey: ca.crt
  # The certificate's subject in RFC 2253 form, which is the principal of the nodes. With SASL, the
  # ports between nodes reject every other subject.
  subject: CN=kelda
  # Whether clients need a certificate: none, requested or required.
  clientAuth: none

# Clients must log in. Requires TLS.
sasl:
  enabled: false
  mechanisms: [SCRAM-SHA-512]

# Clients need ACLs. Requires TLS.
authorization:
  enabled: false
  # Principals besides the nodes that need no ACL, such as User:admin.
  superUsers: []

# The schema registry, on port 8081 of the client Service. It uses the clients' TLS, logins and ACLs.
schemaRegistry:
  enabled: false

# Tiered storage. Each topic also needs `remote.storage.enable=true`.
tiered:
  # The object store, such as s3://bucket/prefix?region=eu-west-1.
  url: ""
  # An existing Secret whose entries become environment variables, such as AWS_ACCESS_KEY_ID and
  # AWS_SECRET_ACCESS_KEY. A pod reads them when it starts.
  secretName: ""
  # Use the cloud identity of `serviceAccountName` or of the machine instead of keys.
  environmentCredentials: false

mirror:
  # An existing Secret with an entry NAME.properties for each mirror, and the files that those name.
  # It is mounted at /etc/kelda/mirrors. See docs/mirror.md.
  secretName: ""

# Runs `kelda restore` in every pod instead of the broker, and then waits. See docs/kubernetes.md.
restore:
  enabled: false
  # Further arguments. Without --apply, the pods only log the plan.
  arguments: []

# An existing ServiceAccount. Default: that of the namespace.
serviceAccountName: ""

# One volume for each pod. Kubernetes does not allow these values to change after the installation.
persistence:
  size: 20Gi
  # Default: the cluster's default class.
  storageClass: ""

# Kelda starts one thread for each CPU that it may use. Without a CPU limit, set `kelda.cores`.
resources:
  requests:
    cpu: 500m
    memory: 512Mi

# With OnDelete, you restart each pod yourself.
updateStrategy: RollingUpdate
# The time that a restarted pod gets to rejoin the ISRs before the next pod restarts.
minReadySeconds: 30
terminationGracePeriodSeconds: 300

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# Default: pods prefer separate Kubernetes nodes.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
podAnnotations: {}
env: []
envFrom: []
volumes: []
volumeMounts: []
clusterDomain: cluster.local
