{{- if .Values.proxy.enabled }}
{{- $name := printf "%s-proxy" (include "kvcluster.name" .) }}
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
      terminationGracePeriodSeconds: 45
      containers:
        - name: proxy
          {{- include "kvcluster.container" . | nindent 10 }}
          args:
            - proxy
            - --listen=:8080
            {{- include "kvcluster.clientArgs" (list . "query") | nindent 12 }}
            {{- range .Values.proxy.extraArgs }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: http, containerPort: 8080}
          # The proxy closes its port on SIGTERM, so the Service must drop the pod first.
          lifecycle: {preStop: {exec: {command: [sleep, "5"]}}}
          livenessProbe:
            httpGet: {path: /health, port: http}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
          resources: {{ toJson .Values.proxy.resources }}
          volumeMounts:
            - {name: secrets, mountPath: /etc/kvcluster, readOnly: true}
      volumes:
        {{- include "kvcluster.clientVolume" (list . "query") | nindent 8 }}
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ $labels }}}
{{- end }}
