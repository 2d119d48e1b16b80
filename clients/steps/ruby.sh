# The steps of clients/test for Ruby.

install_ruby() {
    bash ../tests/setup/packages
    local gem=$APPLICATIONS/ruby/spillgate-$version.gem
    mkdir -p "$APPLICATIONS/ruby"
    gem build -C ruby --quiet --output "$gem" spillgate.gemspec
    gem install --local --no-document --install-dir "$APPLICATIONS/ruby" "$gem"
    check_licences "$APPLICATIONS/ruby/gems/spillgate-$version"
}

test_ruby() {
    ensure ruby
    local signatures=$APPLICATIONS/ruby/gems/spillgate-$version/sig
    cd ruby
    step "ruby: lints and types"
    rubocop --cache false --format quiet --config .rubocop.yml . ../behaviours/apps/*.r[bu]
    # Debian's program has Ruby's version in its name
    ruby -e 'load Gem.bin_path("rbs", "rbs")' -- -I "$signatures" validate --silent

    step "ruby: the package, used, with its signatures checked at each call"
    # the colon adds the system's gems
    export GEM_PATH=$APPLICATIONS/ruby: MT_NO_PLUGINS=1
    export RBS_TEST_TARGET='Spillgate,Spillgate::*' RBS_TEST_OPT="-I $signatures" RBS_TEST_LOGLEVEL=error
    timeout 300 ruby -r rbs/test/setup -e 'Dir["./test/*_test.rb"].each { |file| require file }'
}
