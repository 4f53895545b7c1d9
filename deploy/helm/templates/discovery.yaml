{{- $d := deepCopy .Values.discovery }}
{{- with (.Values.inferencePool).matchLabels }}
{{- if or $d.selector $d.namespaces $d.allNamespaces }}
{{- fail "inferencePool.matchLabels selects the pods, and a picker may return no others: unset discovery.selector, discovery.namespaces and discovery.allNamespaces" }}
{{- end }}
{{- $terms := list }}
{{- range $label, $value := . }}
{{- $terms = append $terms (printf "%s=%s" $label (include "kvcluster.text" $value)) }}
{{- end }}
{{- $_ := set $d "selector" (join "," $terms) }}
{{- $_ := set $d "defaults" (merge (dict "http-port" $.Values.inferencePool.port "servers" $.Values.inferencePool.servers) ($d.defaults | default dict)) }}
{{- end }}
{{- if $d.selector }}
{{- $name := printf "%s-discovery" (include "kvcluster.name" .) }}
{{- $labels := include "kvcluster.labels" (list . "discovery") }}
{{- $namespaces := list }}
{{- range $d.namespaces | default (list .Release.Namespace) }}
{{- $namespaces = append $namespaces (include "kvcluster.text" .) | uniq }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
{{- $kind := ternary "ClusterRole" "Role" $d.allNamespaces }}
{{- range ternary (list "") $namespaces $d.allNamespaces }}
{{- /* Releases in different namespaces may share a name and watch the same pods. */}}
{{- $role := printf "%s.%s" $name $.Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $role }}
  namespace: {{ quote . }}
  labels: {{ $labels }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $role }}
  namespace: {{ quote . }}
  labels: {{ $labels }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: 1
  # Two processes with different selectors would undo each other's registrations.
  strategy: {type: Recreate}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "kvcluster.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      {{- include "kvcluster.tokenContainer" (list . "route" $d.resources) | nindent 6 }}
      containers:
        - name: discovery
          {{- include "kvcluster.container" . | nindent 10 }}
          args:
            - discover
            {{- include "kvcluster.clientArgs" (list . "route") | nindent 12 }}
            - {{ printf "--selector=%s" $d.selector | quote }}
            {{- if $d.allNamespaces }}
            - --all-namespaces
            {{- else }}
            - --namespace={{ join "," $namespaces }}
            {{- end }}
            {{- range $setting, $value := $d.defaults }}
            - {{ printf "--default=%s=%s" $setting (include "kvcluster.text" $value) | quote }}
            {{- end }}
            {{- range $d.extraArgs }}
            - {{ include "kvcluster.text" . | quote }}
            {{- end }}
          resources: {{ toJson $d.resources }}
          volumeMounts:
            {{- include "kvcluster.clientMounts" (list . "route") | nindent 12 }}
      volumes:
        {{- include "kvcluster.clientVolume" (list . "route") | nindent 8 }}
{{- end }}
