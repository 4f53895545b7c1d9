{{- $d := .Values.dynamo | default dict }}
{{- if $d.enabled }}
{{- $name := printf "%s-dynamo" (include "kvcluster.name" .) }}
{{- $labels := include "kvcluster.labels" (list . "dynamo") }}
{{- $found := merge (dict "nvidia.com/dynamo-discovery-backend" "kubernetes" "nvidia.com/dynamo-discovery-enabled" "true") (fromJson $labels) | toJson }}
{{- $env := merge (deepCopy ($d.env | default dict)) (dict "DYN_DISCOVERY_BACKEND" "kubernetes" "DYN_TCP_RPC_PORT" (($d.ports).rpc | default 9005 | int) "CONTAINER_NAME" "main") }}
{{- $metrics := ($d.ports).metrics | default 9090 | int }}
{{- $kubernetes := eq (include "kvcluster.text" $env.DYN_DISCOVERY_BACKEND) "kubernetes" }}
{{- $containers := eq ($env.DYN_KUBE_DISCOVERY_MODE | default "" | include "kvcluster.text") "container" }}
{{- /* A query server calls no engine, so it gets no engine key. */}}
{{- $client := list (dict "Release" .Release "Values" (omit .Values "engineKeySecret")) "register" }}
{{- if $kubernetes }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
rules:
  - {apiGroups: [nvidia.com], resources: [dynamoworkermetadatas], verbs: [list, watch, create, patch]}
  {{- if $containers }}
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  {{- else }}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
# Dynamo counts a pod's records while an EndpointSlice with these labels lists it as ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $found }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: dynamo-metrics, port: {{ $metrics }}}
---
{{- end }}
{{- if .Values.strictMesh }}
# A sidecar uses mutual TLS only for the pod addresses and ports that a headless Service lists.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvcluster.name" . }}-rpc
  labels: {{ $labels }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: rpc, port: {{ include "kvcluster.text" $env.DYN_TCP_RPC_PORT }}, appProtocol: tcp}
    {{- with ($d.ports).response }}
    - {name: response, port: {{ int . }}, appProtocol: tcp}
    {{- end }}
---
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  # A shadow that cannot load the caches must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {{ $labels }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ $d.replicas }}
  # A new pod that gets no queries turns unready within this time if requests are frequent, which stops the rollout.
  minReadySeconds: 15
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ ternary $found $labels $containers }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "kvcluster.pod" . | nindent 6 }}
      {{- include "kvcluster.spread" (list . "dynamo") | nindent 6 }}
      {{- if $kubernetes }}
      serviceAccountName: {{ $name }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      {{- include "kvcluster.tokenContainer" (list . "register" $d.resources) | nindent 6 }}
      containers:
        - name: main
          {{- include "kvcluster.container" . | nindent 10 }}
          args:
            - dynamo
            - --metrics-listen=:{{ $metrics }}
            {{- with ($d.ports).response }}
            - --response-port={{ int . }}
            {{- end }}
            - --zone=$(POD_ZONE)
            {{- if $d.shadow }}
            - --shadow
            {{- end }}
            {{- include "kvcluster.clientArgs" $client | nindent 12 }}
            {{- range $d.extraArgs }}
            - {{ include "kvcluster.text" . | quote }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
            {{- include "kvcluster.zoneEnv" $ | nindent 12 }}
            - {name: DYN_TCP_RPC_HOST, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            {{- range $variable, $value := $env }}
            {{- /* YAML reads {A: b,c} as the keys A and c. A key without a value must therefore look like a variable. */}}
            {{- if and (kindIs "invalid" $value) (not (regexMatch "^([A-Z_][A-Z0-9_]*|[a-z]+_proxy)$" $variable)) }}
            {{- fail (printf "dynamo.env has the key %q without a value; put a value that has commas in quotes, or write it as a list" $variable) }}
            {{- else if and (kindIs "map" $value) (eq (keys $value | join ",") "valueFrom") }}
            - {name: {{ quote $variable }}, valueFrom: {{ toJson $value.valueFrom }}}
            {{- else if kindIs "slice" $value }}
            {{- $items := list }}
            {{- range $value }}{{ $items = append $items (include "kvcluster.text" .) }}{{ end }}
            - {name: {{ quote $variable }}, value: {{ join "," $items | quote }}}
            {{- else if not (kindIs "invalid" $value) }}
            - {name: {{ quote $variable }}, value: {{ include "kvcluster.text" $value | quote }}}
            {{- end }}
            {{- end }}
          {{- with $d.envSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: metrics, containerPort: {{ $metrics }}}
          livenessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: "/ready?standby=true", port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ toJson $d.resources }}
          volumeMounts:
            {{- include "kvcluster.clientMounts" $client | nindent 12 }}
      volumes:
        {{- include "kvcluster.clientVolume" $client | nindent 8 }}
{{- end }}
