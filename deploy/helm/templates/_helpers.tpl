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

{{/* The roles whose tokens the nodes read from the Secret, space-separated. An existing Secret may lack the report token. */}}
{{- define "kvcluster.roles" -}}
{{- $roles := get (dict "query" "query report register admin" "register" "report register admin" "admin" "admin") .Values.auth.from }}
{{- if and .Values.auth.existingSecret (ne (toString .Values.auth.routerRole) "report") }}
{{- $roles = replace "report " "" $roles }}
{{- end }}
{{- $roles }}
{{- end }}

{{- define "kvcluster.routerRole" -}}
{{ .Values.auth.routerRole | default "report" }}
{{- end }}

{{/* Not empty if the Secret has no token for a role. Takes (list $ ROLE). */}}
{{- define "kvcluster.derives" -}}
{{ if not (contains (last .) (include "kvcluster.roles" (first .))) }}true{{ end }}
{{- end }}

{{/* A value as it was typed. Helm reads numbers as floats, which print with an exponent and lose zeros. */}}
{{- define "kvcluster.text" -}}
{{- if or (kindIs "map" .) (kindIs "slice" .) }}{{ fail (printf "the value %s is a list or a map; expected one text or number" (toJson .)) }}
{{- else if not (kindIs "float64" .) }}{{ . }}
{{- else if regexMatch "^-?[0-9]{1,15}$" (toJson .) }}{{ toJson . }}
{{- else }}{{ fail (printf "the value %s was read as a number and may have lost digits; put it in quotes" (toJson .)) }}
{{- end }}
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
image: {{ printf "%s:%s" (required $help .Values.image.repository) (required $help .Values.image.tag | include "kvcluster.text") | quote }}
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
{{- /* A client retries at the next address, and the Service could return the same failed node. */}}
{{- $scheme := include "kvcluster.scheme" $ }}
- --server={{ $scheme }}://{{ include "kvcluster.name" $ }}.{{ $.Release.Namespace }}.svc:8090
  {{- range include "kvcluster.firstNodes" $ | splitList "," }},{{ $scheme }}://{{ . }}:8090{{ end }}
{{- if include "kvcluster.derives" . }}
- --token-file=/run/kvcluster/token
{{- else }}
- --token-file=/etc/kvcluster/token
{{- end }}
{{- if $.Values.tls.existingSecret }}
- --ca-file=/etc/kvcluster/ca.crt
{{- end }}
{{- if $.Values.engineKeySecret }}
- --engine-key-file=/etc/kvcluster/engine-key
{{- end }}
{{- end }}

{{/* A router's file of tenants, as a source of the volume secrets. */}}
{{- define "kvcluster.tenantsSource" -}}
{{ with .Values.tenantsSecret }}- secret: {name: {{ quote . }}, items: [{key: tenants.yaml, path: tenants.yaml}]}{{ end }}
{{- end }}

{{/* Ends a port that is reached by pod address. Istio routes HTTP by host name, so it would send such a request without
mutual TLS. All Services of a pod must agree on a port's protocol. */}}
{{- define "kvcluster.opaque" -}}
{{ if .Values.strictMesh }}, appProtocol: tcp{{ end }}
{{- end }}

{{/* The headless Service through which routers find their peers. Takes (list NAME $ LABELS). */}}
{{- define "kvcluster.peerService" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ first . }}
  labels: {{ last . }}
spec:
  clusterIP: None
  # A router's load counts from its first request to the end of its drain.
  publishNotReadyAddresses: true
  selector: {{ last . }}
  ports:
    - {name: peers, port: 9090{{ include "kvcluster.opaque" (index . 1) }}}
{{- end }}

{{/* The key gives full control, so only this container of a client mounts it. Takes (list $ ROLE RESOURCES). */}}
{{- define "kvcluster.tokenContainer" -}}
{{- if include "kvcluster.derives" (initial .) -}}
initContainers:
  - name: token
    {{- include "kvcluster.container" (first .) | nindent 4 }}
    args: [token, {{ index . 1 }}, --key-file=/etc/kvcluster/key, --output=/run/kvcluster/token]
    # Those of the main container, so that the pod's quota and QoS class stay the same.
    resources: {{ toJson (last .) }}
    volumeMounts:
      - {name: key, mountPath: /etc/kvcluster, readOnly: true}
      - {name: token, mountPath: /run/kvcluster}
{{- end }}
{{- end }}

{{/* Takes (list $ ROLE). */}}
{{- define "kvcluster.clientMounts" -}}
- {name: secrets, mountPath: /etc/kvcluster, readOnly: true}
{{- if include "kvcluster.derives" . }}
- {name: token, mountPath: /run/kvcluster, readOnly: true}
{{- end }}
{{- end }}

{{/* A client receives only its own role's token. It ends with the sources of the volume secrets. Takes (list $ ROLE). */}}
{{- define "kvcluster.clientVolume" -}}
{{- $ := first . -}}
{{- if include "kvcluster.derives" . -}}
- {name: token, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
- name: key
  projected:
    defaultMode: 0440
    sources:
      - secret: {name: {{ include "kvcluster.secret" $ | quote }}, items: [{key: key, path: key}]}
{{ end -}}
- name: secrets
  projected:
    defaultMode: 0440
    sources:
      {{- if not (include "kvcluster.derives" .) }}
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

{{/* The DNS names of the first three nodes, comma-separated. More would restart pods when scaling. */}}
{{- define "kvcluster.firstNodes" -}}
{{- $name := include "kvcluster.name" . }}
{{- range until (min 3 .Values.nodes | int) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc{{ end }}
{{- end }}

{{- define "kvcluster.pool" -}}
{{ .Values.inferencePool.name | default (include "kvcluster.name" .) }}
{{- end }}

{{/* A duration flag in whole seconds; the last occurrence counts. Takes (list ARGS FLAG DEFAULT). */}}
{{- define "kvcluster.seconds" -}}
{{- $given := regexFindAll (printf " --%s[= ][^ ]+" (index . 1)) (printf " %s" (join " " (first .))) -1 }}
{{- $seconds := 0.0 }}
{{- range regexFindAll "[0-9.]+[a-z]+" (last $given | default (last .)) -1 }}
{{- $seconds = addf $seconds (mulf (regexFind "[0-9.]+" .) (get (dict "h" 3600 "m" 60 "s" 1 "ms" 0.001) (regexFind "[a-z]+" .))) }}
{{- end }}
{{- ceil $seconds | int }}
{{- end }}

{{- define "kvcluster.zoneEnv" -}}
- {name: POD_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
{{- end }}
