# Envoy on port 8080 asks spillgate on 8470 whether to pass a request on to the application on 3000. If spillgate does
# not respond within a second, the request passes. Start: envoy -c envoy-ext-authz.yaml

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
                      routes: [{ match: { prefix: / }, route: { cluster: app } }]
                http_filters:
                  - name: spillgate                         # a route's settings for your own ext_authz must not reach this one
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz
                      transport_api_version: V3
                      failure_mode_allow: true              # false: deny while spillgate is gone
                      allowed_headers: { patterns: [{ safe_regex: { regex: ".+" } }] }
                      disallowed_headers:
                        patterns:
                          # with these, a client could hide its request, or pass for a gateway
                          - safe_regex: { regex: "x-forwarded-(uri|method|host)|x-original-(url|method)|spillgate-reports" }
                          # with these, it could make the call fail
                          - safe_regex: { regex: "connection|upgrade|expect|transfer-encoding|x-envoy-.*" }
                          # for application/grpc, Envoy gives a failed call the status 200, which would allow the request
                          - exact: content-type
                      encode_raw_headers: true              # or Envoy joins a header's lines to a new key
                      http_service:
                        server_uri: { uri: "http://127.0.0.1:8470", cluster: spillgate, timeout: 1s }
                        # Asks again if a node that stops has closed the connection. Keep max_interval above the timeout: it also ends an attempt.
                        retry_policy: { retry_on: reset, retry_back_off: { base_interval: 0.001s, max_interval: 3600s } }
                        path_prefix: /v1/allow/web          # the client's path follows
                        authorization_response:
                          allowed_client_headers: { patterns: [{ prefix: ratelimit }, { exact: retry-after }, { exact: content-type }, { exact: cache-control }, { exact: vary }, { prefix: access-control- }] }
                          allowed_client_headers_on_success: { patterns: [{ prefix: ratelimit }] }
                  - name: envoy.filters.http.router
                    typed_config: { "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }
  clusters:
    - name: app
      load_assignment:
        cluster_name: app
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 3000 } } } }] }]
    - name: spillgate
      load_assignment:
        cluster_name: spillgate
        endpoints: [{ lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: 8470 } } } }] }]
