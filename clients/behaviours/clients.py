"""The libraries, their stores, the hosted programs and the plugins, each in one of the programs in apps/."""

from application import BUILT, ROOT, Integration, read
from gateways import NGINX_PASSWORD, NGINX_USERS, before

APPS = ROOT / "clients/behaviours/apps"


def in_node(name, group):
    # clients/test has copied the program to where the package is installed
    return Integration(name, group, [["node", BUILT / "node/user/app.mjs", name, "8080"]])


def in_python(name, group):
    command = [BUILT / "python/venv/bin/python", "-B", APPS / "wsgi.py", name, "8080"]
    return Integration(name, group, [command], environment={"PYTHONPATH": BUILT / "python/user"})


HOSTED = {"SPILLGATE_LIMIT": "api", "SPILLGATE_KEY_HEADER": "x-api-key"}


def hosted(name):
    command = ["node", APPS / "platforms.mjs", name, "8080", BUILT / "hosted"]
    return Integration(name, "hosted programs", [command], environment=HOSTED)


CLOUDFLARE = Integration(
    "Cloudflare",
    "hosted programs",
    [[BUILT / "hosted/node_modules/.bin/workerd", "serve", "workerd.capnp", "--socket-addr", "http=127.0.0.1:8080"]],
    read("clients/hosted/cloudflare.js", "clients/hosted/spillgate.js")
    | {"workerd.capnp": (ROOT / "clients/hosted/test/workerd.capnp").read_text().replace('"../', '"')},
    edits={"tls": {'"local"]': '"local"], tlsOptions = (trustedCertificates = [embed "ca.pem"])'}},
)


def plugin(name, phases):
    files = NGINX_USERS | {"nginx.conf": (APPS / "plugins.conf").read_text().replace("PHASES", phases)}
    path = f"{BUILT}/lua/user/share/lua/5.1/?.lua;{ROOT}/clients/lua/test/?.lua;;"
    command = ["/usr/sbin/nginx", "-p", ".", "-c", "nginx.conf", "-e", "stderr"]
    tls = {"tls": {"access_log off;": "access_log off; lua_ssl_protocols TLSv1.3; lua_ssl_trusted_certificate ca.pem;"}}
    # NGINX's own check stands in for the gateway's plugins for authentication, which also run before this one
    private = f"location /private {{ {NGINX_PASSWORD} proxy_pass http://127.0.0.1:3000; }}"
    edits = tls | {"protected": before("access_by_lua_block", private)}
    return Integration(name, "plugins", [command], files, environment={"LUA_PATH": path}, edits=edits)


ALL = [
    in_node("Node", "libraries"),
    in_python("Python", "libraries"),
    Integration("Rust", "libraries", [[BUILT / "cargo/debug/app", "8080"]]),
    *(in_node(name, "stores") for name in ("Express", "Fastify", "NestJS", "rate-limiter-flexible")),
    *(in_python(name, "stores") for name in ("Flask-Limiter", "Django")),
    CLOUDFLARE,
    *map(hosted, ("Fastly", "Akamai", "AWS")),
    plugin("Kong", "kong_pdk"),
    plugin("APISIX", "apisix_phases"),
]
