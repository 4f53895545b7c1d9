{{- if .Values.serviceMonitor.enabled }}
{{- /* The dashboard selects a release's nodes and routers by this label. */}}
{{- $release := list (dict "action" "replace" "targetLabel" "kvcluster_release" "replacement" (printf "%s/%s" .Release.Namespace .Release.Name)) | toJson }}
{{- $name := include "kvcluster.name" . }}
{{- $labels := include "kvcluster.labels" (list . "node") }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (fromJson $labels) .Values.serviceMonitor.labels | toJson }}
spec:
  selector: {matchLabels: {{ $labels }}}
  # The alert rules expect job="kvcluster".
  jobLabel: app.kubernetes.io/name
  endpoints:
    - port: http
      scheme: {{ include "kvcluster.scheme" . }}
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings: {{ $release }}
      # The operator's label endpoint displaces that of the request metrics. A Prometheus may override honorLabels.
      metricRelabelings:
        - {action: replace, sourceLabels: [exported_endpoint], regex: (.+), targetLabel: endpoint}
      {{- if eq .Values.auth.from "query" }}
      authorization:
        credentials: {name: {{ include "kvcluster.secret" . | quote }}, key: query-token}
      {{- end }}
      {{- with .Values.tls.existingSecret }}
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
        ca: {secret: {name: {{ quote . }}, key: ca.crt}}
      {{- end }}
{{- if .Values.proxy.enabled }}
{{- $labels := include "kvcluster.labels" (list . "proxy") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-proxy
  labels: {{ merge (fromJson $labels) .Values.serviceMonitor.labels | toJson }}
spec:
  selector: {matchLabels: {{ $labels }}}
  # The headless service has the port of --metrics-listen.
  endpoints:
    - {port: peers, interval: {{ .Values.serviceMonitor.interval }}, relabelings: {{ $release }}}
{{- end }}
{{- if (.Values.inferencePool).matchLabels }}
{{- $labels := include "kvcluster.labels" (list . "picker") }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-picker
  labels: {{ merge (fromJson $labels) .Values.serviceMonitor.labels | toJson }}
spec:
  selector: {matchLabels: {{ $labels }}}
  endpoints:
    - {port: metrics, interval: {{ .Values.serviceMonitor.interval }}, relabelings: {{ $release }}}
{{- end }}
{{- if (.Values.dynamo).enabled }}
{{- $labels := include "kvcluster.labels" (list . "dynamo-metrics") }}
---
# The query servers have another Service only under Kubernetes discovery.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-queries
  labels: {{ $labels }}
spec:
  clusterIP: None
  selector: {{ include "kvcluster.labels" (list . "dynamo") }}
  ports:
    - {name: metrics, port: {{ (.Values.dynamo.ports).metrics | default 9090 | int }}}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-dynamo
  labels: {{ merge (fromJson $labels) .Values.serviceMonitor.labels | toJson }}
spec:
  selector: {matchLabels: {{ $labels }}}
  endpoints:
    - {port: metrics, interval: {{ .Values.serviceMonitor.interval }}, relabelings: {{ $release }}}
{{- end }}
{{- end }}
