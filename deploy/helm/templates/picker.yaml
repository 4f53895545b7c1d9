{{- with (.Values.inferencePool).matchLabels }}
{{- $pool := $.Values.inferencePool }}
{{- $picker := $.Values.picker }}
{{- $name := printf "%s-picker" (include "kvcluster.name" $) }}
{{- $peers := printf "%ss" $name }}
{{- $role := include "kvcluster.routerRole" $ }}
{{- $labels := include "kvcluster.labels" (list $ "picker") }}
apiVersion: inference.networking.k8s.io/v1
kind: InferencePool
metadata:
  name: {{ include "kvcluster.pool" $ | quote }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels:
      {{- range $label, $value := . }}
      {{ quote $label }}: {{ include "kvcluster.text" $value | quote }}
      {{- end }}
  targetPorts:
    {{- range until (int $pool.servers) }}
    - number: {{ add $pool.port . }}
    {{- end }}
  endpointPickerRef:
    name: {{ $name }}
    port: {number: 9002}
    failureMode: {{ $pool.failureMode }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ $picker.replicas }}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "kvcluster.pod" $ | nindent 6 }}
      {{- include "kvcluster.spread" (list $ "picker") | nindent 6 }}
      automountServiceAccountToken: false
      # The picker delays its own shutdown, so it needs no preStop pause.
      terminationGracePeriodSeconds: {{ add 10 (include "kvcluster.seconds" (list $picker.extraArgs "drain-delay" "5s")) (include "kvcluster.seconds" (list $picker.extraArgs "drain" "30m")) }}
      {{- include "kvcluster.tokenContainer" (list $ $role $picker.resources) | nindent 6 }}
      containers:
        - name: picker
          {{- include "kvcluster.container" $ | nindent 10 }}
          args:
            - picker
            - --listen=:9002
            - --health-listen=:9003
            - --metrics-listen=:9090
            - --zone=$(POD_ZONE)
            - --load-peers={{ $peers }}.{{ $.Release.Namespace }}.svc:9090
            {{- include "kvcluster.clientArgs" (list $ $role) | nindent 12 }}
            {{- if $.Values.tenantsSecret }}
            - --tenants-file=/etc/kvcluster/tenants.yaml
            {{- end }}
            {{- if $picker.tlsSecret }}
            - --tls-cert-file=/etc/kvcluster/tls.crt
            - --tls-key-file=/etc/kvcluster/tls.key
            {{- end }}
            {{- range $picker.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "kvcluster.zoneEnv" $ | nindent 12 }}
            {{- range $.Values.routerEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 9002}
            - {name: grpc-health, containerPort: 9003}
            - {name: metrics, containerPort: 9090}
          livenessProbe:
            grpc: {port: 9003, service: liveness}
            timeoutSeconds: 5
          readinessProbe:
            grpc: {port: 9003, service: readiness}
            periodSeconds: 2
          resources: {{ toJson $picker.resources }}
          volumeMounts:
            {{- include "kvcluster.clientMounts" (list $ $role) | nindent 12 }}
      volumes:
        {{- include "kvcluster.clientVolume" (list $ $role) | nindent 8 }}
              {{- include "kvcluster.tenantsSource" $ | nindent 14 }}
              {{- with $picker.tlsSecret }}
              - secret: {name: {{ quote . }}, items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]}
              {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: grpc, port: 9002, appProtocol: http2}
    - {name: metrics, port: 9090{{ include "kvcluster.opaque" $ }}}
---
{{ include "kvcluster.peerService" (list $peers $ $labels) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
{{- end }}
