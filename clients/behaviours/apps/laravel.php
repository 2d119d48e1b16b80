<?php // A Laravel application that discovers the installed package. Its routes are in routes.php.

use Illuminate\Auth\{GenericUser, Middleware\Authenticate};
use Illuminate\Contracts\Http\Kernel as HttpKernel;
use Illuminate\Foundation\{Application, Bootstrap, Exceptions\Handler, Http\Kernel};
use Illuminate\Http\Request;
use Illuminate\Routing\Middleware\ThrottleRequests;
use Spillgate\Laravel\RateLimit;

require_once 'Illuminate/autoload.php';
require __DIR__ . '/vendor/autoload.php';

$app = new Application(__DIR__);
$app->singleton(Illuminate\Contracts\Debug\ExceptionHandler::class, Handler::class);
$app->bootstrapWith([Bootstrap\LoadEnvironmentVariables::class]);
$app->instance('env', env('APP_ENV', 'production'));

$settings = $app->configurationIsCached() ? require $app->getCachedConfigPath() : [
    'app' => ['providers' => [
        Illuminate\Auth\AuthServiceProvider::class,
        Illuminate\Cache\CacheServiceProvider::class,
        Illuminate\Filesystem\FilesystemServiceProvider::class,
        Illuminate\View\ViewServiceProvider::class,
    ]],
    'auth' => ['defaults' => ['guard' => 'header'], 'guards' => ['header' => ['driver' => 'header'], 'api' => ['driver' => 'token-header']]],
    'cache' => [
        'default' => env('CACHE_DRIVER', 'file'),
        'prefix' => 'shop',
        'stores' => ['array' => ['driver' => 'array'], 'file' => ['driver' => 'file', 'path' => __DIR__ . '/cache']],
    ],
    'logging' => ['default' => 'log', 'channels' => ['log' => ['driver' => 'errorlog']]],
    'view' => ['paths' => []],
    'services' => ['spillgate' => [
        'timeout' => env('SPILLGATE_TIMEOUT', 1000) / 1000,
        'unavailable' => env('SPILLGATE_UNAVAILABLE', 'allow'),
        'tls' => is_file(__DIR__ . '/ca.pem') ? ['cafile' => __DIR__ . '/ca.pem'] : null,
        'accuracy' => ['flood' => 'strict', 'resend' => 'strict'],
    ]],
];
$app->instance('config', new Illuminate\Config\Repository($settings));

$app->booted(function () {
    auth()->viaRequest('header', fn ($request) => $request->hasHeader('X-User') ? new GenericUser(['id' => 42]) : null);
    auth()->viaRequest('token-header', fn ($request) => $request->hasHeader('X-Token') ? new GenericUser(['id' => $request->key]) : null);
    require __DIR__ . '/routes.php';
});

// the test stands for a proxy
$_SERVER['REMOTE_ADDR'] = $_SERVER['HTTP_X_FORWARDED_FOR'] ?? $_SERVER['REMOTE_ADDR'] ?? null;
$request = Request::capture();
$request->headers->set('Accept', 'application/json');
$app->instance('request', $request);
$app->bootstrapWith([
    Bootstrap\HandleExceptions::class,
    Bootstrap\RegisterFacades::class,
    Bootstrap\RegisterProviders::class,
    Bootstrap\BootProviders::class,
]);

$app->singleton(HttpKernel::class, fn () => new class ($app, $app['router']) extends Kernel {
    protected $routeMiddleware = ['auth' => Authenticate::class, 'limit' => RateLimit::class, 'throttle' => ThrottleRequests::class];
});

if (class_exists(PHPUnit\Framework\TestCase::class, autoload: false)) {
    return $app;
}

// On the command line, it does what `artisan config:cache` does.
if (PHP_SAPI === 'cli') {
    file_put_contents($app->getCachedConfigPath(), '<?php return ' . var_export(config()->all(), true) . ';');
    exit;
}

$app->make(HttpKernel::class)->handle($request)->send();
