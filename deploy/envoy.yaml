# Envoy in front of `kvcluster picker`: envoy -c envoy.yaml
# Change the listener's address and the pickers' endpoints. The picker names the engines.
admin:
  address: {socket_address: {address: 127.0.0.1, port_value: 9901}}
layered_runtime:
  layers: [{name: routes, static_layer: {re2.max_program_size.error_level: 1000}}]
static_resources:
  listeners:
  - address: {socket_address: {address: 127.0.0.1, port_value: 8080}}
    filter_chains:
    - filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: inference
          stream_idle_timeout: 3600s # a response without streaming is silent until it ends
          normalize_path: true
          upgrade_configs: [{upgrade_type: websocket}]
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              # Inference and tokenizing. The engines' administrative routes stay unreachable.
              - match: {safe_regex: {regex: '/v1/((chat/)?completions(/(de)?render)?|chat/completions/batch|messages(/count_tokens|/render)?|responses(/\w[\w.:-]*(/cancel)?)?|models(/[^%]+)?)'}}
                route: &engines {cluster: engines, timeout: 0s} # the default ends a generation after 15 s
              - match: {safe_regex: {regex: '/v1/(embeddings|audio/(transcriptions|translations)|realtime|decisions|systemone)|/v2/(embed|rerank)|/inference/v1/generate|/cohere/v2/chat(/render)?'}}
                route: *engines
              # vLLM serves some of these without its API key, so the picker checks the key.
              - match: {safe_regex: {regex: '(/v1)?/(classify|score|rerank|tokenize|detokenize)|/(generate|encode|pooling|generative_scoring|invocations|vertex_generate|tokenizer_info|parse_function_call|separate_reasoning)|/api/(chat|generate|show|tags)'}}
                route: *engines
          http_filters:
          - name: picker
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor
              grpc_service: {envoy_grpc: {cluster_name: pickers}}
              # Do not set failure_mode_allow: a client's own header would then choose the destination.
              message_timeout: 10s
              processing_mode:
                request_body_mode: FULL_DUPLEX_STREAMED
                response_body_mode: FULL_DUPLEX_STREAMED
                request_trailer_mode: SEND
                response_trailer_mode: SEND
              metadata_options:
                forwarding_namespaces: {untyped: [envoy.lb, envoy.lb.subset_hint]}
                receiving_namespaces: {untyped: [envoy.lb]}
          - name: router
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
  clusters:
  - name: engines
    type: ORIGINAL_DST
    lb_policy: CLUSTER_PROVIDED
    original_dst_lb_config: {use_http_header: true, http_header_name: x-gateway-destination-endpoint}
    circuit_breakers: &limits # the defaults allow 1,024 generations
      thresholds: [{max_connections: 65536, max_pending_requests: 65536, max_requests: 65536}]
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        common_http_protocol_options: {idle_timeout: 3s} # vLLM and SGLang close idle connections after 5 s
        explicit_http_config: {http_protocol_options: {}}
  - name: pickers
    type: STRICT_DNS # a name with several addresses, such as a headless Service, works too
    load_assignment:
      cluster_name: pickers
      endpoints:
      - lb_endpoints:
        - endpoint:
            address: {socket_address: {address: 127.0.0.1, port_value: 9002}}
            health_check_config: {port_value: 9003}
    circuit_breakers: *limits
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {http2_protocol_options: {}}
    # The picker's default certificate is self-signed, so this encrypts without verifying.
    # With your own certificate, add a validation_context. Remove this for --plaintext.
    transport_socket:
      name: tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        common_tls_context: {alpn_protocols: [h2]}
    # The health port has no TLS.
    transport_socket_matches:
    - name: health
      match: {health: true}
      transport_socket:
        name: plain
        typed_config: {"@type": type.googleapis.com/envoy.extensions.transport_sockets.raw_buffer.v3.RawBuffer}
    health_checks:
    - grpc_health_check: {service_name: readiness}
      transport_socket_match_criteria: {health: true}
      interval: 0.5s
      no_traffic_interval: 0.5s
      timeout: 2s
      healthy_threshold: 1
      unhealthy_threshold: 1
    common_lb_config: {healthy_panic_threshold: {value: 0}} # never use a draining picker
