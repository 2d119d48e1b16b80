# The steps of clients/test for PHP.

# Debian's Composer and Laravel conflict with the extension psr, which the machine's own settings load.
unpacked_php() {
    php -n -dextension={ctype,iconv,mbstring,phar,zip} -dinclude_path="$clients/../target/$1/usr/share/php" "${@:2}"
}

composer() {
    COMPOSER_HOME=$installed/composer COMPOSER_ALLOW_SUPERUSER=1 COMPOSER_DISABLE_NETWORK=1 \
        unpacked_php composer "$clients/../target/composer/usr/bin/composer" --quiet --no-interaction "$@"
}

install_php() {
    bash ../tests/setup/packages
    mkdir -p "$APPLICATIONS/php/packages" "$APPLICATIONS/php/bootstrap/cache"
    composer archive --working-dir php --format zip --dir "$APPLICATIONS/php/packages" --file "spillgate-php-$version"

    cd "$APPLICATIONS/php"
    echo '{ "repositories": { "packagist": false } }' >composer.json
    eval "$(grep '^composer ' "$DOCS/integrations/php.md")"
    grep --quiet "\"version\": \"$version\"" vendor/composer/installed.json
    check_licences vendor/spillgate/spillgate

    unpacked_php laravel -r 'require "Illuminate/autoload.php";
        $app = new Illuminate\Foundation\Application(getcwd());
        echo implode($app->make(Illuminate\Foundation\PackageManifest::class)->providers());' |
        grep --quiet --fixed-strings --line-regexp 'Spillgate\Laravel\SpillgateServiceProvider'
}

test_php() {
    ensure php
    cd php
    step "php: lints"
    composer validate --no-check-version
    phpcs -q --standard=PSR12 src tests
    step "php: the package, used"
    TMPDIR=$installed timeout 300 phpunit --do-not-cache-result --fail-on-warning --bootstrap tests/bootstrap.php tests
}
