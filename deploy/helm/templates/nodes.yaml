{{- $name := include "kvcluster.name" . }}
{{- $labels := include "kvcluster.labels" (list . "node") }}
{{- $roles := include "kvcluster.roles" . | splitList " " | compact }}
{{- $scheme := include "kvcluster.scheme" . }}
{{- $domain := printf "%s-nodes.%s.svc" $name .Release.Namespace }}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- $leaves := ne (toString .Values.leaveOnScaleDown) "false" }}
{{- $leave := ternary (add 5 (include "kvcluster.seconds" (list .Values.extraArgs "leave-timeout" "5m"))) 0 $leaves }}
{{- with .Values.dedicatedCores }}
{{- /* The kubelet reserves cores only if requests equal limits. */}}
{{- $memory := required "dedicatedCores needs resources.limits.memory" ($resources.limits).memory }}
{{- $_ := set $resources "limits" (merge (dict "cpu" (toString .)) $resources.limits) }}
{{- $_ := set $resources "requests" (merge (dict "cpu" (toString .) "memory" $memory) ($resources.requests | default dict)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ $name }}-nodes
  # No node becomes ready without a quorum, so the pods must start together.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "kvcluster.pod" . | nindent 6 }}
      {{- include "kvcluster.spread" (list . "node") | nindent 6 }}
      affinity: {{ toJson .Values.affinity }}
      automountServiceAccountToken: {{ $leaves }}
      {{- if $leaves }}
      serviceAccountName: {{ $name }}-node
      {{- end }}
      # Covers a leave, the drain, the HTTP shutdown and the final snapshot (10 s). The drain and the snapshot
      # may each take 300 s longer while they advance.
      terminationGracePeriodSeconds: {{ add 625 $leave (include "kvcluster.seconds" (list .Values.extraArgs "drain-delay" "5s")) (include "kvcluster.seconds" (list .Values.extraArgs "drain-timeout" "15s")) }}
      containers:
        - name: node
          {{- include "kvcluster.container" . | nindent 10 }}
          args:
            - serve
            - --log-json
            - --name=$(POD_NAME)
            - --host=$(POD_IP)
            - --zone=$(POD_ZONE)
            {{- if .Values.auth.anonymousClients }}
            - --port=8090
            {{- else }}
            - --listen=:8090
            {{- end }}
            - --data=/var/lib/kvcluster/data
            - --cluster={{ printf "%s.%s" $name .Release.Namespace | trunc 64 }}
            {{- if gt (int .Values.nodes) 1 }}
            # Bootstrap needs every seed to respond with an empty disk.
            - --seeds={{ include "kvcluster.firstNodes" . }}
            {{- end }}
            - --replicas={{ .Values.replicas }}
            {{- with .Values.memoryLimit }}
            - --memory-limit={{ . }}
            {{- end }}
            {{- if .Values.dedicatedCores }}
            - --cpus=auto
            {{- end }}
            - --drain-delay=5s
            {{- if $leaves }}
            - --stateful-set={{ $name }}
            {{- end }}
            {{- with .Values.maxProtocol }}
            - --max-protocol={{ int . }}
            {{- end }}
            {{- if .Values.auth.insecure }}
            - --insecure
            {{- end }}
            - --key-file=/etc/kvcluster/key
            {{- range $roles }}
            - --{{ . }}-token-file=/etc/kvcluster/{{ . }}-token
            {{- end }}
            {{- if .Values.tls.existingSecret }}
            - --tls-cert-file=/etc/kvcluster/tls.crt
            - --tls-key-file=/etc/kvcluster/tls.key
            {{- end }}
            {{- with ((.Values.dynamo).ports).recovery }}
            - --dynamo-recovery-port={{ int . }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: KVCLUSTER_MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- include "kvcluster.zoneEnv" $ | nindent 12 }}
            {{- if not ($resources.limits).cpu }}
            {{- $request := ($resources.requests).cpu | default 0 | toString }}
            {{- $cores := divf (trimSuffix "m" $request) (ternary 1000 1 (hasSuffix "m" $request)) }}
            # Without a CPU limit, the node would size itself for the whole machine.
            - {name: GOMAXPROCS, value: "{{ max 4 (mulf 2 $cores | ceil) }}"}
            {{- end }}
            # The rest configures commands run with kubectl exec. The node logs those that it ignores.
            - {name: KVCLUSTER_SERVER, value: "{{ $scheme }}://$(POD_NAME).{{ $domain }}:8090"}
            - {name: KVCLUSTER_KEY_FILE, value: /etc/kvcluster/key}
            {{- if .Values.tls.existingSecret }}
            - {name: KVCLUSTER_CA_FILE, value: /etc/kvcluster/ca.crt}
            {{- end }}
          ports:
            - {name: http, containerPort: 8090}
            - {name: gossip, containerPort: 7946}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
            - {name: raft, containerPort: 7947}
            - {name: link, containerPort: 7948}
          startupProbe:
            httpGet: {path: /health, port: http, scheme: {{ upper $scheme }}}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /health, port: http, scheme: {{ upper $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            # Also fails on a node that is cut off while it knows that others are healthy.
            httpGet: {path: "/ready?check=isolation", port: http, scheme: {{ upper $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources: {{ toJson $resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvcluster}
            - {name: secrets, mountPath: /etc/kvcluster, readOnly: true}
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: {{ include "kvcluster.secret" . | quote }}}
              {{- with .Values.tls.existingSecret }}
              - secret: {name: {{ quote . }}}
              {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{ $labels }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: http, port: 8090{{ include "kvcluster.opaque" . }}}
    - {name: gossip, port: 7946{{ include "kvcluster.opaque" . }}}
    - {name: gossip-udp, port: 7946, protocol: UDP}
    - {name: raft, port: 7947{{ include "kvcluster.opaque" . }}}
    - {name: link, port: 7948{{ include "kvcluster.opaque" . }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "kvcluster.labels" (list . "api") }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: http, port: 8090, appProtocol: {{ if .Values.strictMesh }}tcp{{ else }}{{ $scheme }}{{ end }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
{{- if $leaves }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-node
  labels: {{ $labels }}
---
# A stopping node reads the number of replicas, to tell a scale-down from a restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-node
  labels: {{ $labels }}
rules:
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ quote $name }}], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-node
  labels: {{ $labels }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-node}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-node, namespace: {{ quote .Release.Namespace }}}
{{- end }}
