# Envoy on port 8080 uses spillgate on 8470 as its rate limit service before it passes a request on to the application
# on 3000. If spillgate does not respond within a second, the request passes. The domain is the name of a limit, or a
# domain in the files of envoyproxy/ratelimit that [envoy] lists. Start: envoy -c envoy-ratelimit.yaml

static_resources:
  listeners:
    - address: { socket_address: { address: 127.0.0.1, port_value: 8080 } }
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: web
                use_remote_address: true
                # keeps a CDN from caching a denial, also while spillgate is gone
                local_reply_config:
                  mappers:
                    - filter: { response_flag_filter: { flags: [RL, RLSE, UAEX] } }
                      headers_to_add: [{ header: { key: cache-control, value: no-store }, append_action: OVERWRITE_IF_EXISTS_OR_ADD }]
                route_config:
                  virtual_hosts:
                    - name: app
                      domains: ["*"]
                      routes:
                        - match: { prefix: / }
                          route:
                            cluster: app
                            rate_limits:
                              - actions: [{ masked_remote_address: { v4_prefix_mask_len: 32, v6_prefix_mask_len: 64 } }]
                              # If a filter in front verifies API keys, count by those instead. The second line counts requests without one.
                              #- actions: [{ request_headers: { header_name: x-api-key, descriptor_key: api_key } }]
                              #- actions: [{ header_value_match: { descriptor_value: no-key, expect_match: false, headers: [{ name: x-api-key, present_match: true }] } }, { masked_remote_address: { v4_prefix_mask_len: 32, v6_prefix_mask_len: 64 } }]
                http_filters:
                  - name: envoy.filters.http.ratelimit
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimit
                      domain: api
                      timeout: 1s                           # 20 ms where it is left out
                      failure_mode_deny: false              # true: deny while spillgate is gone
                      rate_limited_as_resource_exhausted: true
                      rate_limit_service:
                        transport_api_version: V3
                        # Asks again if a node that stops has closed the connection. Keep max_interval above the timeout: it also ends an attempt.
                        grpc_service: { envoy_grpc: { cluster_name: spillgate }, retry_policy: { retry_on: reset, retry_back_off: { base_interval: 0.001s, max_interval: 3600s } } }
                  - name: envoy.filters.http.router
                    typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }
  clusters:
    - name: app
      load_assignment:
        cluster_name: app
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } } }] }]
    - name: spillgate
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          explicit_http_config: { http2_protocol_options: {} }
      load_assignment:
        cluster_name: spillgate
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8470 } } } }] }]
