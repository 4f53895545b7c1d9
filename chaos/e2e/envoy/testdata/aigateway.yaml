apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: aigw-run}
spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: aigw-run, namespace: default}
spec:
  gatewayClassName: aigw-run
  listeners:
    - {name: by-model, protocol: HTTP, port: $BY_MODEL_PORT}
    - {name: by-path, protocol: HTTP, port: $BY_PATH_PORT}
  infrastructure:
    parametersRef: {group: gateway.envoyproxy.io, kind: EnvoyProxy, name: envoy}
---
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: EnvoyProxy
metadata: {name: envoy, namespace: default}
spec:
  provider: {type: Host, host: {envoyVersion: $ENVOY_VERSION}}
  concurrency: 1
---
# Without this, the gateway's own filter refuses large prompts.
apiVersion: gateway.envoyproxy.io/v1alpha1
kind: ClientTrafficPolicy
metadata: {name: large-prompts, namespace: default}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: aigw-run}]
  connection: {bufferLimit: 32Mi}
---
apiVersion: inference.networking.k8s.io/v1
kind: InferencePool
metadata: {name: kvcluster, namespace: default}
spec:
  selector: {matchLabels: {app: vllm}}
  targetPorts: [{number: 8000}]
  endpointPickerRef: {name: kvcluster-picker, port: {number: $PICKER_PORT}, failureMode: FailClose}
---
apiVersion: aigateway.envoyproxy.io/v1beta1
kind: AIGatewayRoute
metadata: {name: chat, namespace: default}
spec:
  parentRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: aigw-run, sectionName: by-model}]
  rules:
    - matches: [{headers: [{type: Exact, name: x-ai-eg-model, value: chat}]}]
      backendRefs: [{group: inference.networking.k8s.io, kind: InferencePool, name: kvcluster}]
      timeouts: {request: 0s}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: engines, namespace: default}
spec:
  parentRefs: [{name: aigw-run, sectionName: by-path}]
  rules:
    - matches:
        - path: {type: Exact, value: /v1/completions}
        - path: {type: Exact, value: /v1/models}
      backendRefs: [{group: inference.networking.k8s.io, kind: InferencePool, name: kvcluster}]
      timeouts: {request: 0s}
