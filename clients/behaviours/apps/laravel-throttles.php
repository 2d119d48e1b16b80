<?php // The routes of laravel.php for test_laravel.py.

use Illuminate\Auth\GenericUser;
use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Contracts\Http\Kernel;
use Illuminate\Http\Request;
use Illuminate\Queue\Middleware\ThrottlesExceptions;
use Illuminate\Routing\Controller;
use Illuminate\Routing\Middleware\{SubstituteBindings, ThrottleRequests, ThrottleRequestsWithRedis};
use Illuminate\Session\Middleware\StartSession;
use Illuminate\Support\Facades\{RateLimiter, Route};
use Spillgate\Decision;
use Spillgate\Laravel\RateLimit;
use Symfony\Component\HttpFoundation\Response;

RateLimiter::for('conditional', fn ($request) => $request->is('conditional') ? Limit::perHour(3)->by($request->key) : Limit::none());
RateLimiter::for('login', fn ($request) => Limit::perHour(3)->by($request->key));
RateLimiter::for('flood', fn ($request) => Limit::perHour(20)->by($request->key));
RateLimiter::for('zero', fn ($request) => Limit::perHour(0)->by($request->key));
RateLimiter::for('several', fn ($request) => [Limit::perDay(3), Limit::perHour(2)->by($request->key)]);
RateLimiter::for('twice', fn () => [Limit::perHour(4), Limit::perHour(10)]);
RateLimiter::for('sms', fn ($request) => [Limit::perMinute(1)->by($request->key), Limit::perDay(30)->by($request->key)]);
RateLimiter::for('backwards', fn ($request) => [Limit::perDay(30)->by($request->key), Limit::perHour(4)->by($request->key)]);
RateLimiter::for('sign up/é', fn ($request) => Limit::perHour(1)->by($request->key));
RateLimiter::for('named', fn ($request) => Limit::perHour($request->hasHeader('X-Plan') ? 4 : 2)
    ->by($request->key)
    ->response(fn ($request, $headers) => response('Slow down', 418, $headers)));

$hello = fn () => 'Hello';
foreach (['conditional', 'flood', 'zero', 'several', 'twice', 'sms', 'backwards', 'named'] as $name) {
    Route::get($name, $hello)->middleware("throttle:$name");
}
Route::get('/', $hello)->middleware('throttle:conditional');
Route::get('odd-name', $hello)->middleware('throttle:sign up/é');
Route::get('numbers', $hello)->middleware('throttle:2,60');
Route::get('resend', $hello)->middleware('throttle:1,60,resend');
Route::get('brief', $hello)->middleware('throttle:1,0.02,brief');
Route::get('forever', $hello)->middleware('throttle:2,99999999,forever');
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

Route::get('job', function () {
    $job = new class {
        public string $events = '';

        public function release(): void
        {
            $this->events .= 'released';
        }
    };
    (new ThrottlesExceptions())->handle($job, fn ($job) => $job->events .= 'ran');
    return $job->events;
});

// limits that spillgate defines
Route::get('by-address', $hello)->middleware(RateLimit::class);
Route::get('by-user', $hello)->middleware([RateLimit::class . ':daily', RateLimit::class . ':api,user']);

class UnlessHealth extends RateLimit
{
    protected function key(Request $request, string $by): mixed
    {
        return $request->key === 'health' ? Spillgate\Key::Skip : null;
    }
}
Route::get('subclass', $hello)->middleware(UnlessHealth::class);

class WithJson extends RateLimit
{
    protected function denial(Request $request, Decision $decision): Response
    {
        return response()->json(['path' => $request->path(), 'reason' => $decision->reason], 418);
    }
}
Route::get('own-denial', $hello)->middleware(WithJson::class);

class ByTeam extends RateLimit
{
    protected function key(Request $request, string $by): mixed
    {
        return "team-of-{$request->user()?->id}";
    }
}

class PerUser extends RateLimit
{
    public function handle(Request $request, Closure $next, string $limit = 'api', string $by = 'user'): Response
    {
        return parent::handle($request, $next, $limit, $by);
    }
}

class Account extends Controller
{
    public function __construct()
    {
        $this->middleware('auth:api');
    }

    public function __invoke(): string
    {
        return 'Hello';
    }
}

// As with Laravel's sessions, the user is known only after this middleware.
class SessionOfKey extends StartSession
{
    public function __construct()
    {
    }

    public function handle($request, Closure $next)
    {
        auth()->setUser(new GenericUser(['id' => $request->key]));
        return $next($request);
    }
}

// Laravel moves `auth` before SubstituteBindings, which its groups `api` and `web` have.
Route::middlewareGroup('plain', []);
Route::middlewareGroup('bindings', [SubstituteBindings::class]);
foreach (['plain', 'bindings'] as $group) {
    Route::prefix($group)->middleware([$group, RateLimit::class . ':api,user', WithJson::class . ':daily'])->group(function () use ($hello) {
        Route::get('private', $hello)->middleware('auth:api');
    });
}
Route::get('after-auth', $hello)->middleware(['auth:api', RateLimit::class]);
Route::get('team', $hello)->middleware(['bindings', ByTeam::class, 'auth:api']);
Route::get('per-user', $hello)->middleware(['bindings', PerUser::class, 'auth:api']);
Route::get('controller', Account::class)->middleware('limit:api,user');
Route::get('session', $hello)->middleware(['limit:api,user', SessionOfKey::class]);

// This listener is registered after the application has booted.
Route::get('late/plain', $hello);
Route::get('late/limited', $hello)->middleware(['limit:api,user', 'auth:api']);
$addThrottle = fn ($event) => $event->request->is('late/*') ? $event->route->middleware('throttle:1,60,late') : null;
app()->resolving(Kernel::class, fn () => Route::matched($addThrottle));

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

// This is the limit that later versions make of the limiter `named` after ThrottleRequests::shouldHashKeys(false).
Route::get('unhashed', function (Request $request) {
    $limit = (object) ['key' => "named:$request->key", 'maxAttempts' => 1, 'decaySeconds' => 3600, 'responseCallback' => null];
    $next = fn () => response('');

    $throttle = app(ThrottleRequests::class);
    return (function () use ($request, $next, $limit) {
        $this->limiterName = 'named';
        return $this->handleRequest($request, $next, [$limit]);
    })->call($throttle);
});
