# The steps of clients/test for Go.

go_module=github.com/spillgate/spillgate/clients/go

install_go() {
    bash ../tests/setup/packages
    # a folder that serves as a module proxy, so that `go get` checks the archive
    local versions=$APPLICATIONS/go/proxy/$go_module/@v
    mkdir -p "$versions"
    "$clients/go-archive" "$versions/v$version.zip"
    cp go/go.mod "$versions/v$version.mod"
    echo "{\"Version\": \"v$version\"}" >"$versions/v$version.info"

    cp -r behaviours/apps/go/app "$APPLICATIONS/go"
    cd "$APPLICATIONS/go/app"
    export GOPROXY=file://$APPLICATIONS/go/proxy GOSUMDB=off GOMODCACHE=$APPLICATIONS/go/modules GOFLAGS=-modcacherw
    go mod init app 2>/dev/null
    go get "$go_module@v$version"
    go build
    check_licences "$GOMODCACHE/$go_module@v$version"

    # Debian has chi, echo and gin only as folders for GOPATH
    mkdir -p "$APPLICATIONS/go/src/${go_module%/*}"
    cp -r "$GOMODCACHE/$go_module@v$version" "$APPLICATIONS/go/src/$go_module"
    cp -r "$clients/behaviours/apps/go/routers" "$APPLICATIONS/go/src"
    GO111MODULE=off GOPATH=$APPLICATIONS/go:/usr/share/gocode go build -o ../routers routers
}

test_go() {
    ensure go
    step "go: lints"
    diff /dev/null <(gofmt -d go behaviours/apps/{go,proxied})
    cd go
    go vet
    go-staticcheck
    step "go: the package"
    timeout 300 go test -count 1
}
