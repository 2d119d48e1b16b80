"""The applications with the package for PHP, under PHP-FPM. packages.py describes them."""

from pathlib import Path

from application import APPS, INSTALLED, ROOT, Integration, files_on_page, read

FPM = max(Path("/usr/sbin").glob("php-fpm*"), default="php-fpm")
HAPROXY = ["sh", "-c", "until [ -S fpm.sock ]; do sleep 0.02; done; exec /usr/sbin/haproxy -f php-haproxy.cfg"]
BUILD = f"mkdir -p bootstrap/cache && ln -s {INSTALLED}/php/vendor vendor"

PSR_SETTINGS = ["-dextension=psr", "-dextension=posix"]
# Debian's Laravel conflicts with the extension psr, so the machine's own settings are left out
LARAVEL_SETTINGS = [
    *(f"-dextension={name}" for name in ("ctype", "mbstring")),
    f"-dinclude_path={ROOT}/target/laravel/usr/share/php",
]


def source(name):
    return read(f"{APPS}/{name}")[name]


def under_fpm(name, group, settings, files):
    fpm = [FPM, "-n", "-dzend_extension=opcache", *settings, "--allow-to-run-as-root", "--fpm-config", "php-fpm.conf"]
    configuration = read(f"{APPS}/php-fpm.conf", f"{APPS}/php-haproxy.cfg")
    return Integration(name, group, [fpm, HAPROXY], configuration | files, build=("sh", "-ec", BUILD))


def middleware(*settings):
    return under_fpm("PHP", "packages", [*PSR_SETTINGS, *settings], {"index.php": source("index.php")})


def laravel(routes):
    files = {"index.php": source("laravel.php"), "routes.php": source(routes), "composer.json": '{"extra": {}}'}
    return under_fpm("Laravel", "stores", LARAVEL_SETTINGS, files)


EXAMPLE = under_fpm("PHP", "packages", [], files_on_page("php"))
MIDDLEWARE = middleware()
STORE = laravel("laravel-store.php")
