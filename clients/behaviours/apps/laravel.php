<?php // A Laravel application with throttles, for test_frameworks.py.

use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Foundation\{Application, Bootstrap, Exceptions\Handler, Http\Kernel};
use Illuminate\Http\Request;
use Illuminate\Routing\Middleware\{ThrottleRequests, ThrottleRequestsWithRedis};
use Illuminate\Support\Facades\{RateLimiter, Route};

require 'Illuminate/autoload.php';
require __DIR__ . '/SpillgateServiceProvider.php';

$app = new Application(__DIR__);
$app->instance('env', 'production');
$app->singleton(Illuminate\Contracts\Debug\ExceptionHandler::class, Handler::class);
$app->instance('config', new Illuminate\Config\Repository([
    'app' => ['providers' => [
        Illuminate\Auth\AuthServiceProvider::class,
        Illuminate\Cache\CacheServiceProvider::class,
        Illuminate\Filesystem\FilesystemServiceProvider::class,
        Illuminate\View\ViewServiceProvider::class,
        App\Providers\SpillgateServiceProvider::class,
    ]],
    'auth' => ['defaults' => ['guard' => 'guest'], 'guards' => ['guest' => ['driver' => 'guest']]],
    'cache' => ['default' => 'file', 'prefix' => 'shop', 'stores' => ['file' => ['driver' => 'file', 'path' => __DIR__ . '/cache']]],
    'logging' => ['default' => 'log', 'channels' => ['log' => ['driver' => 'errorlog']]],
    'view' => ['paths' => []],
    'services' => [
        'spillgate' => ['url' => env('SPILLGATE_URL'), 'token' => env('SPILLGATE_TOKEN')],
    ],
]));

$app->booted(function () {
    auth()->viaRequest('guest', fn () => null);

    RateLimiter::for('conditional', fn ($request) => $request->is('conditional') ? Limit::perHour(3)->by($request->key) : Limit::none());
    RateLimiter::for('login', fn ($request) => Limit::perHour(3)->by($request->key));
    RateLimiter::for('flood', fn ($request) => Limit::perHour(20)->by($request->key));
    RateLimiter::for('zero', fn ($request) => Limit::perHour(0)->by($request->key));
    RateLimiter::for('several', fn ($request) => [Limit::perDay(3), Limit::perHour(2)->by($request->key)]);
    RateLimiter::for('twice', fn () => [Limit::perHour(4), Limit::perHour(10)]);
    RateLimiter::for('named', fn ($request) => Limit::perHour($request->hasHeader('X-Plan') ? 4 : 2)
        ->by($request->key)
        ->response(fn ($request, $headers) => response('Slow down', 418, $headers)));

    $hello = fn () => 'Hello';
    foreach (['conditional', 'flood', 'zero', 'several', 'twice', 'named'] as $name) {
        Route::get($name, $hello)->middleware("throttle:$name");
    }
    Route::get('/', $hello)->middleware('throttle:conditional');
    Route::get('numbers', $hello)->middleware('throttle:2,60');
    Route::get('brief', $hello)->middleware('throttle:1,0.02,brief');
    Route::get('redis', $hello)->middleware(ThrottleRequestsWithRedis::class . ':2,60,redis');
    Route::get('probe', fn (Request $request) => RateLimiter::attempt($request->key, 2, $hello, 3600) ?: abort(403));

    Route::get('login', function (Request $request) {
        abort_unless($request->hasHeader('X-Password'), 401);
        RateLimiter::clear(md5("login$request->key"));
    })->middleware('throttle:login');

    Route::get('forgive', function (Request $request) {
        RateLimiter::clear(md5("named$request->key"));
        RateLimiter::clear($request->key);
    });

    // Debian's Laravel has no Limit::after(). This is the limit that Laravel 12 makes of it, with unhashed keys.
    Route::get('failures', function (Request $request) {
        $limit = (object) [
            'key' => $request->key,
            'maxAttempts' => 2,
            'decaySeconds' => 3600,
            'afterCallback' => fn ($response) => !$response->isOk(),
            'responseCallback' => null,
        ];
        $next = fn () => response('', $request->hasHeader('X-Password') ? 200 : 401);
        return (fn () => $this->handleRequest($request, $next, [$limit]))->call(app(ThrottleRequests::class));
    });
});

$kernel = new class ($app, $app['router']) extends Kernel {
    protected $routeMiddleware = ['throttle' => ThrottleRequests::class];
    protected $bootstrappers = [
        Bootstrap\HandleExceptions::class,
        Bootstrap\RegisterFacades::class,
        Bootstrap\RegisterProviders::class,
        Bootstrap\BootProviders::class,
    ];
};

$request = Request::capture();
$request->headers->set('Accept', 'application/json');
$kernel->handle($request)->send();
