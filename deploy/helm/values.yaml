# No image is published. Build deploy/Dockerfile and push it to your registry.
image:
  repository: ""
  # Quote a tag such as "1.0" or "007", which YAML would read as a number.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Tolerating a node failure requires at least three nodes.
# Each has a persistent volume. A disruption budget allows one eviction at a time.
nodes: 3
# Pods that are scaled away leave the cluster. For that, they may read their StatefulSet's scale.
# With false they get no API token, and stay dead members until --remove-after.
leaveOnScaleDown: true
# Replicas of each partition at bootstrap.
replicas: 2
# An optional limit for the index alone, such as 1G.
memoryLimit: ""
# A node keeps its whole process within the memory limit, and drops blocks if it must.
# Without a CPU limit, a node uses up to twice its CPU request, and at least four cores.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}
# Reserves this many cores per node and pins the lanes to them. It replaces the CPU request and
# limit, and needs kubelets with cpuManagerPolicy: static. 0 pins nothing.
dedicatedCores: 0
storage:
  size: 10Gi
  # Empty selects the default StorageClass.
  className: ""
# Use DoNotSchedule if every Kubernetes node has a zone label.
zoneSpread: ScheduleAnyway
# Time for a restarted node to stay ready before the next one restarts.
minReadySeconds: 10
# Keeps the node protocol from rising beyond this version during an upgrade; 0 = no limit.
maxProtocol: 0
# Further flags of kvcluster serve, such as --allow-engines=10.1.0.0/16.
extraArgs: []
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Of the index nodes only.
affinity: {}
priorityClassName: ""

# Every caller of the index needs a token, except probes and Prometheus. The key yields one for each role.
auth:
  # A Secret with the entry key, and with ROLE-token for the roles that "from" names. Empty generates one.
  # Set it with helm template or Argo CD, which would generate new values on every run.
  existingSecret: ""
  # The nodes also accept the Secret's tokens, from this role up: query, register, admin or none.
  # With query, /metrics needs a token too.
  from: register
  # The role of proxies and pickers: report or register. With existingSecret, report needs a report-token there.
  # Empty is report, with a token from the key if the Secret is your own.
  routerRole: ""
  # Admit Dynamo's and the conductor's HTTP clients, which cannot send a token, to the routes below "from".
  anonymousClients: false
  # Admit everybody to the routes below "from".
  insecure: false

# These need a network plugin that enforces NetworkPolicy. Each list has NetworkPolicyPeers.
networkPolicy:
  enabled: true
  # The callers of the pickers. Default: Envoy Gateway's proxies, and the gateway pods of this namespace
  # and of those that its HTTPRoutes name.
  gateways: []
  # Callers of Dynamo's query servers, in addition to the pods of this namespace.
  dynamo: []

tls:
  # A Secret with tls.crt, tls.key and ca.crt. Empty serves plain HTTP.
  existingSecret: ""

# Declares the ports that are reached by pod address as TCP, which sidecars with strict mutual TLS need.
# The mesh's HTTP rules and metrics then do not apply to the index.
strictMesh: false

# A Secret whose entry "key" is the engines' API key, for discovery, the proxy and the pickers.
engineKeySecret: ""

# A Secret whose entry "tenants.yaml" names the tenants of the proxy and the pickers (docs/sharing.md).
tenantsSecret: ""

# Further environment of the proxies and pickers, such as [{name: OTEL_EXPORTER_OTLP_ENDPOINT, value: "http://collector:4318"}].
routerEnv: []

discovery:
  # Label selector of the engine pods. Empty disables discovery.
  selector: ""
  # The service account may only list and watch pods there. Default: the release's namespace.
  namespaces: []
  allNamespaces: false
  # Settings for pods without a kvcluster/NAME annotation, such as {http-port: 30000}.
  defaults: {}
  extraArgs: []
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 512Mi}

proxy:
  enabled: false
  replicas: 2
  # /metrics names the workers. It is always on port 9090, and with this also on the clients' port.
  publicMetrics: false
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}

# Requires the Gateway API Inference Extension's definitions.
inferencePool:
  # Labels of the engine pods in the release's namespace, such as {app: vllm}. They enable the
  # InferencePool, its pickers and the discovery of its pods, in place of discovery.selector.
  matchLabels: {}
  # Default: the name of the index's Service.
  name: ""
  # The engines' HTTP port, and the number of servers per pod on consecutive ports.
  port: 8000
  servers: 1
  # With FailOpen, a client's own header can choose the pod while no picker responds.
  failureMode: FailClose

picker:
  replicas: 2
  # A Secret with tls.crt and tls.key. Empty serves a self-signed certificate.
  tlsSecret: ""
  extraArgs: []
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}

# Query servers that replace Dynamo's served indexer. Install the chart in the namespace of Dynamo's frontends.
dynamo:
  enabled: false
  # Get no query until kvcluster switch --to kvcluster. Otherwise each pod takes a share once the caches are loaded.
  shadow: false
  # All requests fail while no indexer runs.
  replicas: 2
  ports:
    # For the frontends' queries. DYN_TCP_RPC_PORT in env takes precedence.
    rpc: 9005
    metrics: 9090
    # For the responses of Dynamo's indexer to test queries; 0 = any free one.
    response: 0
    # Of the nodes, for the events that workers send again; 0 = any free one.
    recovery: 0
  # Dynamo's variables, such as {DYN_NAMESPACE: prod}. Discovery defaults to kubernetes.
  # A list is joined with commas, and {valueFrom: ...} is passed on.
  env: {}
  # A Secret with further variables, such as ETCD_AUTH_PASSWORD.
  envSecret: ""
  extraArgs: []
  resources:
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 1Gi}

# Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# Requires KEDA and serviceMonitor.enabled.
autoscaling:
  # The URL of the Prometheus that scrapes the routers.
  prometheus: ""
  # Engine Deployments in the release's namespace, one for each generating model, such as
  # {deployment: vllm, model: Qwen/Qwen3-8B, requestsPerPod: 24, minPods: 1, maxPods: 8}.
  # model is the name in kvcluster workers. requestsPerPod counts those that wait or run, except at low priority.
  engines: []
