"""The code on the pages for Go, Java, Ruby and PHP, in real servers. The variation `keyed` counts by the query."""

import re
from pathlib import Path

from application import ROOT, Integration, on_page, read

APPS = "clients/behaviours/apps"


def files_on_page(language):
    """The code blocks of a page whose first line is a comment with a file's name."""
    page = (ROOT / f"docs/integrations/{language}.md").read_text()
    blocks = re.findall(rf"^```{language}\n((?:<\?php )?(?://|#) ([\w.]+)\n.*?)^```", page, re.MULTILINE | re.DOTALL)
    return {name: code for code, name in blocks}


GO_DENIES = """{
		if r.URL.Path == "/refused" {
			w.Header().Set("RateLimit", `"login";a=0`)
			w.WriteHeader(429)
		}
		if r.URL.Path == "/login" {
			w.WriteHeader(401)
		}
		fmt.Fprintln(w, "Hello")
	})"""
GO = Integration(
    "Go",
    "pasted code",
    [["./app"]],
    files_on_page("go"),
    build=("sh", "-ec", 'gofmt -d . >&2; test -z "$(gofmt -l .)"; go build -o app main.go spillgate.go'),
    edits={
        "keyed": {
            "clientAddress, hello": 'func(r *http.Request) string { return r.FormValue("key") }, hello',
            '{ fmt.Fprintln(w, "Hello") })': GO_DENIES,
        },
        "long timeout": {"Timeout: time.Second": "Timeout: 20 * time.Second"},
        "short timeout": {"Timeout: time.Second": "Timeout: time.Second / 10"},
        "deny": {"http.StatusOK // allow": on_page("go", "http.StatusServiceUnavailable") + " // deny"},
    },
)

JARS = ("tomcat10-embed-core", "jakarta-annotation-api", "jackson-databind", "jackson-core", "jackson-annotations")
CLASS_PATH = ":".join([".", *(f"/usr/share/java/{jar}.jar" for jar in JARS)])
# without the optimizing compiler, a short run takes half the time
QUICK = "-XX:TieredStopAtLevel=1"
JAVA = Integration(
    "Java",
    "pasted code",
    [["java", QUICK, "-cp", CLASS_PATH, "Main"]],
    files_on_page("java") | read(f"{APPS}/Main.java"),
    build=("javac", f"-J{QUICK}", "-cp", CLASS_PATH, "Main.java", "RateLimits.java", "SpillgateFilter.java"),
    edits={
        "keyed": {"getRemoteAddr()": 'getParameter("key")'},
        "long timeout": {"ofSeconds(1)": "ofSeconds(20)"},
        "short timeout": {"ofSeconds(1)": "ofMillis(100)"},
        "deny": {"true; // allow": "false; // deny"},
    },
)

RUBY_FORKS = """require_relative "spillgate"
use(Struct.new(:app) do
  def call(env)
    Process.wait(fork { app.call(env) && exit! }) if env["PATH_INFO"] == "/fork"
    app.call(env)
  end
end)
"""
RUBY_DENIES = """run ->(env) { env["PATH_INFO"] == "/refused" ? [429, { "ratelimit" => '"login";a=0' }, []] : """
RUBY_DENIES += 'env["PATH_INFO"] == "/login" ? [401, {}, []] : '
RUBY = Integration(
    "Ruby",
    "pasted code",
    # in this environment, Rack::Lint checks each response
    [["rackup", "--server", "puma", "--env", "development", "--host", "127.0.0.1", "--port", "8080"]],
    files_on_page("ruby"),
    edits={
        "keyed": {
            "request.ip": 'request.params["key"]',
            'require_relative "spillgate"\n': RUBY_FORKS,
            "run ->(_env) { ": RUBY_DENIES,
        },
        "long timeout": {"0.25": "20", "read_timeout: 1": "read_timeout: 20"},
        "short timeout": {"read_timeout: 1": "read_timeout: 0.1"},
        "deny": {"[true, {}]": on_page("ruby", "[false, {}]")},
    },
)

FPM = max(Path("/usr/sbin").glob("php-fpm*"), default="php-fpm")
PHP = Integration(
    "PHP",
    "pasted code",
    [[FPM, "--allow-to-run-as-root", "--fpm-config", "php-fpm.conf"], ["/usr/sbin/haproxy", "-f", "php-haproxy.cfg"]],
    files_on_page("php") | read(f"{APPS}/index.php", f"{APPS}/php-fpm.conf", f"{APPS}/php-haproxy.cfg"),
    edits={
        "keyed": {"$request->getServerParams()['REMOTE_ADDR']": "$_GET['key']"},
        "long timeout": {"0.25": "20", "0, 1.0)": "0, 20)"},
        "short timeout": {"0, 1.0)": "0, 0.1)"},
        "deny": {"[true, []]": on_page("php", "[false, []]")},
    },
    protocol="resp",
)

ALL = [GO, JAVA, RUBY, PHP]
