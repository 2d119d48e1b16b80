using Workerd = import "/workerd/workerd.capnp";

const config :Workerd.Config = (
  services = [(name = "main", worker = .worker), (name = "internet", network = (allow = ["private", "local"]))],
  sockets = [(name = "http", http = (), service = "main")],
);

const worker :Workerd.Worker = (
  modules = [
    (name = "cloudflare.js", esModule = embed "../cloudflare.js"),
    (name = "spillgate.js", esModule = embed "../spillgate.js"),
  ],
  bindings = [
    (name = "SPILLGATE_URL", fromEnvironment = "SPILLGATE_URL"),
    (name = "SPILLGATE_TOKEN", fromEnvironment = "SPILLGATE_TOKEN"),
    (name = "SPILLGATE_LIMIT", text = "api"),
    (name = "SPILLGATE_KEY_HEADER", text = "x-api-key"),
    (name = "SPILLGATE_TIMEOUT", fromEnvironment = "SPILLGATE_TIMEOUT"),
    (name = "SPILLGATE_UNAVAILABLE", fromEnvironment = "SPILLGATE_UNAVAILABLE"),
  ],
  compatibilityDate = "2026-01-01",
);
