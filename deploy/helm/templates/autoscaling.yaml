{{- range (.Values.autoscaling).engines }}
{{- if not $.Values.serviceMonitor.enabled }}
{{- fail "autoscaling.engines reads the routers' metrics; set serviceMonitor.enabled=true" }}
{{- end }}
{{- if not (or $.Values.proxy.enabled ($.Values.inferencePool).matchLabels) }}
{{- fail "autoscaling.engines reads the routers' metrics; set proxy.enabled=true or inferencePool.matchLabels" }}
{{- end }}
{{- $release := printf "kvcluster_release=\"%s/%s\"" $.Release.Namespace $.Release.Name }}
{{- $queues := printf "{%s, model=%q, priority!=\"low\"}" $release .model }}
{{- $demand := printf "sum(kvcluster_proxy_queue_waiting%s + kvcluster_proxy_queue_in_flight%s)" $queues $queues }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ quote .deployment }}
  labels: {{ include "kvcluster.labels" (list $ "autoscaling") }}
spec:
  scaleTargetRef: {name: {{ quote .deployment }}}
  # Routers hold no request for a model without engines, so a model at zero would never start.
  minReplicaCount: {{ .minPods | default 1 | int }}
  maxReplicaCount: {{ int .maxPods }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # A pod takes minutes to start, and its cache ends with it.
        scaleUp:
          stabilizationWindowSeconds: 60
        scaleDown:
          stabilizationWindowSeconds: 600
          policies: [{type: Pods, value: 1, periodSeconds: 300}]
  triggers:
    - type: prometheus
      metadata:
        serverAddress: {{ required "autoscaling.engines needs the URL of Prometheus in autoscaling.prometheus" $.Values.autoscaling.prometheus | quote }}
        # The requests in flight count too, because the queue is empty whenever the pods suffice. An idle model has no
        # series, and counts as 0. Without any router's metrics, the query is empty and the pods stay.
        query: {{ printf "%s or 0 * sum(kvcluster_proxy_ranks{%s})" $demand $release | quote }}
        threshold: {{ int .requestsPerPod | quote }}
        ignoreNullValues: "false"
{{- end }}
