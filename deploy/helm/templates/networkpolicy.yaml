{{- /* The protocols of gateways and of Dynamo's frontends carry no credentials, so only the network can keep others out. */}}
{{- $name := include "kvcluster.name" . }}
{{- $policy := .Values.networkPolicy | default dict }}
{{- if ne (toString $policy.enabled) "false" }}
{{- if (.Values.inferencePool).matchLabels }}
{{- $labels := include "kvcluster.labels" (list . "picker") }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-picker
  labels: {{ $labels }}
spec:
  podSelector: {matchLabels: {{ $labels }}}
  policyTypes: [Ingress]
  ingress:
    # Health checks, metrics and /load, which the picker serves only to its peers.
    - ports: [{port: 9003}, {port: 9090}]
    {{- if $policy.gateways }}
    - from: {{ toJson $policy.gateways }}
    {{- else if .Capabilities.APIVersions.Has "networking.gke.io/v1/GCPBackendPolicy" }}
    {{- fail "GKE's gateways are no pods, so the chart cannot find them: set networkPolicy.gateways, for example to [{ipBlock: {cidr: PROXY_ONLY_SUBNET}}] with the ranges of Google's health checks" }}
    {{- else }}
    {{- $namespaces := list .Release.Namespace }}
    {{- if .Capabilities.APIVersions.Has "gateway.networking.k8s.io/v1/HTTPRoute" }}
    {{- range (lookup "gateway.networking.k8s.io/v1" "HTTPRoute" .Release.Namespace "").items }}
    {{- range .spec.parentRefs }}
    {{- $namespaces = append $namespaces .namespace | compact | uniq }}
    {{- end }}
    {{- end }}
    {{- end }}
    - from:
        - namespaceSelector:
            matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: {{ sortAlpha $namespaces | toJson }}}]
          podSelector:
            matchExpressions: [{key: gateway.networking.k8s.io/gateway-name, operator: Exists}]
        # Envoy Gateway runs its proxies in its own namespace.
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: envoy-gateway-system}}
          podSelector: {matchLabels: {app.kubernetes.io/name: envoy}}
    {{- end }}
{{- end }}
{{- if (.Values.dynamo).enabled }}
{{- $labels := include "kvcluster.labels" (list . "dynamo") }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-dynamo
  labels: {{ $labels }}
spec:
  podSelector: {matchLabels: {{ $labels }}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: {{ (.Values.dynamo.ports).metrics | default 9090 | int }}}]
    # All ports, because the one for responses is chosen at run time.
    - from:
        - podSelector: {}
        {{- range $policy.dynamo }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- end }}
