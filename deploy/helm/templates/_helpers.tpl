{{/* A StatefulSet's name may have 52 characters. */}}
{{- define "kvcluster.name" -}}
{{ ternary .Release.Name (printf "%s-kvcluster" .Release.Name) (contains "kvcluster" .Release.Name) | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "kvcluster.secret" -}}
{{ .Values.auth.existingSecret | default (include "kvcluster.name" .) }}
{{- end }}

{{- define "kvcluster.scheme" -}}
{{ if .Values.tls.existingSecret }}https{{ else }}http{{ end }}
{{- end }}

{{/* The roles that need a token, space-separated. */}}
{{- define "kvcluster.roles" -}}
{{ get (dict "query" "query register admin" "register" "register admin" "admin" "admin") .Values.auth.from }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "kvcluster.labels" -}}
{{ toJson (dict "app.kubernetes.io/name" "kvcluster" "app.kubernetes.io/instance" (first .).Release.Name "app.kubernetes.io/component" (last .)) }}
{{- end }}

{{- define "kvcluster.pod" -}}
# Service links would set variables such as KVCLUSTER_PORT.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvcluster.container" -}}
{{- $help := "build deploy/Dockerfile, push it, and set image.repository and image.tag" -}}
image: {{ printf "%s:%v" (required $help .Values.image.repository) (required $help .Values.image.tag) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "kvcluster.spread" -}}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: {{ (first .).Values.zoneSpread }}
    labelSelector: {matchLabels: {{ include "kvcluster.labels" . }}}
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {{ include "kvcluster.labels" . }}}
{{- end }}

{{/* The flags of a client of the index. Takes (list $ ROLE). */}}
{{- define "kvcluster.clientArgs" -}}
{{- $ := first . -}}
- --log-json
- --server={{ include "kvcluster.scheme" $ }}://{{ include "kvcluster.name" $ }}.{{ $.Release.Namespace }}.svc:8090
{{- if contains (last .) (include "kvcluster.roles" $) }}
- --token-file=/etc/kvcluster/token
{{- end }}
{{- if $.Values.tls.existingSecret }}
- --ca-file=/etc/kvcluster/ca.crt
{{- end }}
{{- if $.Values.engineKeySecret }}
- --engine-key-file=/etc/kvcluster/engine-key
{{- end }}
{{- end }}

{{/* A client receives only its own role's token. Takes (list $ ROLE). */}}
{{- define "kvcluster.clientVolume" -}}
{{- $ := first . -}}
- name: secrets
  projected:
    defaultMode: 0440
    sources:
      {{- if contains (last .) (include "kvcluster.roles" $) }}
      - secret: {name: {{ include "kvcluster.secret" $ | quote }}, items: [{key: {{ last . }}-token, path: token}]}
      {{- end }}
      {{- with $.Values.tls.existingSecret }}
      - secret: {name: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
      {{- end }}
      {{- with $.Values.engineKeySecret }}
      - secret: {name: {{ quote . }}, items: [{key: key, path: engine-key}]}
      {{- end }}
      # A projected volume needs at least one source.
      - downwardAPI: {items: [{path: pod, fieldRef: {fieldPath: metadata.name}}]}
{{- end }}
