"""The applications with the module for Go. packages.py describes them."""

from application import INSTALLED, Integration, files_on_page

MIDDLEWARE = Integration("Go", "packages", [[INSTALLED / "go/app/app", "8080"]])
ROUTERS = Integration("chi, echo and gin", "packages", [[INSTALLED / "go/routers", "8080"]])

BUILD = f"cp {INSTALLED}/go/app/go.* . && GOMODCACHE={INSTALLED}/go/modules GOPROXY=off go build -o app"
EXAMPLE = Integration("Go", "packages", [["./app"]], files_on_page("go"), build=("sh", "-ec", BUILD))
