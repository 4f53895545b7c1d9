{{- if .Values.proxy.enabled }}
{{- $name := printf "%s-proxy" (include "kvcluster.name" .) }}
{{- $peers := printf "%s-proxies" (include "kvcluster.name" .) }}
{{- $role := include "kvcluster.routerRole" . }}
{{- $labels := include "kvcluster.labels" (list . "proxy") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "kvcluster.pod" . | nindent 6 }}
      {{- include "kvcluster.spread" (list . "proxy") | nindent 6 }}
      automountServiceAccountToken: false
      # Covers the preStop pause, the drain and the exit.
      terminationGracePeriodSeconds: {{ add 15 (include "kvcluster.seconds" (list .Values.proxy.extraArgs "drain" "30m")) }}
      {{- include "kvcluster.tokenContainer" (list . $role .Values.proxy.resources) | nindent 6 }}
      containers:
        - name: proxy
          {{- include "kvcluster.container" . | nindent 10 }}
          args:
            - proxy
            - --listen=:8080
            - --metrics-listen=:9090
            - --zone=$(POD_ZONE)
            {{- if eq (toString .Values.proxy.publicMetrics) "true" }}
            - --public-metrics
            {{- end }}
            - --load-peers={{ $peers }}.{{ .Release.Namespace }}.svc:9090
            {{- include "kvcluster.clientArgs" (list . $role) | nindent 12 }}
            {{- if .Values.tenantsSecret }}
            - --tenants-file=/etc/kvcluster/tenants.yaml
            {{- end }}
            {{- range .Values.proxy.extraArgs }}
            - {{ include "kvcluster.text" . | quote }}
            {{- end }}
          env:
            {{- include "kvcluster.zoneEnv" $ | nindent 12 }}
            {{- range $.Values.routerEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 9090}
          # The proxy closes its port on SIGTERM, so the Service must drop the pod first.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          livenessProbe:
            httpGet: {path: /health, port: http}
            timeoutSeconds: 5
          readinessProbe:
            # /ready needs a worker, which would stall helm --wait and block evictions.
            httpGet: {path: /health, port: http}
            # Time for the first worker list.
            initialDelaySeconds: 3
            periodSeconds: 2
          resources: {{ toJson .Values.proxy.resources }}
          volumeMounts:
            {{- include "kvcluster.clientMounts" (list . $role) | nindent 12 }}
      volumes:
        {{- include "kvcluster.clientVolume" (list . $role) | nindent 8 }}
              {{- include "kvcluster.tenantsSource" . | nindent 14 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: http, port: 8080}
---
{{ include "kvcluster.peerService" (list $peers . $labels) }}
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
