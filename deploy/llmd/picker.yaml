# llm-d's picker with kvcluster as its index, for prefill and decode engines. See docs/llm-d.md.
apiVersion: llm-d.ai/v1
kind: EndpointPickerConfig
plugins:
- type: token-producer # without modelName and vllm it only estimates tokens, which match nothing
  parameters:
    modelName: HuggingFaceTB/SmolLM2-135M-Instruct
    vllm: {url: "http://localhost:8000"} # serves vLLM's render routes
- type: kvcluster
  parameters:
    server: kvcluster.inference.svc:8090
    tokenFile: /etc/kvcluster/token # from kvcluster token query
- type: prefix-cache-scorer
  parameters: {prefixMatchInfoProducerName: kvcluster}
- type: prefix-based-pd-decider
  parameters:
    prefixMatchInfoProducerName: kvcluster
    nonCachedTokens: 64 # at least the block size, because a prompt's last partial block is never cached
- type: disagg-profile-handler
  parameters: {deciders: {prefill: prefix-based-pd-decider}}
- type: prefill-filter
- type: decode-filter
- type: queue-scorer
- type: max-score-picker
schedulingProfiles:
- name: prefill
  plugins:
  - pluginRef: prefill-filter
  - {pluginRef: prefix-cache-scorer, weight: 2}
  - pluginRef: queue-scorer
  - pluginRef: max-score-picker
- name: decode
  plugins:
  - pluginRef: decode-filter
  - {pluginRef: prefix-cache-scorer, weight: 2}
  - pluginRef: queue-scorer
  - pluginRef: max-score-picker
