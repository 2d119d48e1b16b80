<?php // Lets spillgate decide for Laravel's middleware `throttle`. See docs/integrations/php.md.

namespace App\Providers;

use Illuminate\Cache\RateLimiter;
use Illuminate\Routing\Middleware\{ThrottleRequests, ThrottleRequestsWithRedis};
use Illuminate\Support\Facades\{Facade, Log};
use Illuminate\Support\ServiceProvider;

final class SpillgateServiceProvider extends ServiceProvider
{
    public function register(): void
    {
        $this->app->extend(RateLimiter::class, fn ($original) => new SpillgateLimiter($original));
        Facade::clearResolvedInstance(RateLimiter::class);

        $this->app->bind(ThrottleRequests::class, SpillgateThrottle::class);
        $this->app->bind(ThrottleRequestsWithRedis::class, SpillgateThrottle::class);
    }
}

/** A cache never learns the limit, so this replaces the method that counts in the cache. */
class SpillgateThrottle extends ThrottleRequests
{
    private const ALLOW_WHEN_UNAVAILABLE = true;

    private int $retryAfter = 1;

    protected function handleRequest($request, \Closure $next, array $limits)
    {
        // under Limit::after(), the response says whether the request counts
        $afterwards = array_filter($limits, fn ($limit) => isset($limit->afterCallback));
        $this->admit($request, array_values($afterwards), 0);
        $this->admit($request, array_values(array_diff_key($limits, $afterwards)), 1);

        $response = $next($request);

        foreach ($limits as $limit) {
            if (isset($limit->afterCallback) && ($limit->afterCallback)($response)) {
                $this->limiter->charge($limit);
            }
            $response = $this->addHeaders($response, $limit->maxAttempts, $this->limiter->left($limit));
        }
        return $response;
    }

    protected function getTimeUntilNextRetry($key)
    {
        return $this->retryAfter;
    }

    /** Throws Laravel's own exception, unless all limits allow the request. */
    private function admit($request, array $limits, int $cost): void
    {
        if (!$limits) {
            return;
        }

        $decisions = $this->limiter->decide($limits, $cost);
        if (!$decisions && !self::ALLOW_WHEN_UNAVAILABLE) {
            $this->deny($request, $limits[0], 0);
        }

        // If one check is denied, all are. The response must describe the limit that is the cause.
        $causesFirst = collect($decisions)->sortBy(fn ($decision) => match ($decision['reason']) {
            default => 0,
            'unconfirmed' => 1,
            null => 2,
        });
        foreach ($causesFirst as $index => $decision) {
            $isUsedUp = $cost === 0 && $decision['remaining'] < 1 && empty($decision['dry_run']);
            if (!$decision['allowed'] || $isUsedUp) {
                $this->deny($request, $limits[$index], $decision['retry_after_ms'] ?? 0);
            }
        }
    }

    private function deny($request, object $limit, int $milliseconds): never
    {
        $this->retryAfter = max(1, (int) ceil($milliseconds / 1000));
        throw $this->buildException($request, $limit->key, $limit->maxAttempts, $limit->responseCallback);
    }
}

/** Talks to spillgate, and passes on the application's resets. The inherited methods still count in the cache. */
class SpillgateLimiter extends RateLimiter
{
    private const CAPACITY_MAX = 10 ** 12;

    private ?\CurlHandle $curl = null;

    public function __construct(RateLimiter $original)
    {
        parent::__construct($original->cache);
        $this->limiters = $original->limiters;
    }

    /** Takes the cost from all limits or from none. Returns their decisions, or none during an outage. */
    public function decide(array $limits, int $cost): array
    {
        $checks = array_map(fn ($limit) => $this->check($limit, $cost), $limits);
        $decisions = $this->post('/v1/checks', ['mode' => 'all', 'checks' => $checks])['results'] ?? [];

        foreach ($decisions as $decision) {
            $this->remember($decision);
        }
        return $decisions;
    }

    public function charge(object $limit): void
    {
        if ($decision = $this->post('/v1/charge', $this->check($limit, 1))) {
            $this->remember($decision);
        }
    }

    /** The attempts that are left after what this request has counted and reset. */
    public function left(object $limit): int
    {
        return max(0, $limit->maxAttempts - request()->attributes->get("spillgate:{$this->key($limit->key)}", 0));
    }

    /** `clear` calls this too. It names no limiter, so all limiters are one limit in spillgate. Any rate resets a key. */
    public function resetAttempts($key)
    {
        $this->post('/v1/reset', ['limit' => $this->definition(1, 60), 'key' => $this->key($key)]);
        request()->attributes->remove("spillgate:{$this->key($key)}");

        return parent::resetAttempts($key);
    }

    private function remember(array $decision): void
    {
        request()->attributes->set("spillgate:{$decision['key']}", $decision['capacity'] - $decision['remaining']);
    }

    private function check(object $limit, int $cost): array
    {
        $seconds = $limit->decaySeconds ?? $limit->decayMinutes * 60; // minutes before Laravel 11
        return ['limit' => $this->definition($limit->maxAttempts, $seconds), 'key' => $this->key($limit->key), 'cost' => $cost];
    }

    private function definition(int|float $attempts, int|float $seconds): array
    {
        // Laravel grants a window's first request even under a limit of 0
        $rate = sprintf('%d/%dms', min(max($attempts, 1), self::CAPACITY_MAX), max(round($seconds * 1000), 1));
        return ['name' => 'laravel', 'rate' => $rate, 'algorithm' => 'expiring-counter', 'accuracy' => 'strict'];
    }

    private function key($key): string
    {
        // `clear` has cleaned its key already. A second cleaning can change a key again, but a third can't.
        $key = config('cache.prefix') . ':' . $this->cleanRateLimiterKey($this->cleanRateLimiterKey($key));
        return strlen($key) <= 1024 && preg_match('//u', $key) ? $key : hash('sha256', $key);
    }

    /** Returns null during an outage. A rejected request throws, so that a wrong setting can't switch the limits off. */
    private function post(string $path, array $body): ?array
    {
        $url = config('services.spillgate.url') ?: 'http://127.0.0.1:8470';
        if (!preg_match('~^https?://~', $url)) {
            throw new \RuntimeException('services.spillgate.url must be like http://host:port');
        }
        preg_match('/[!-~]+/', (string) config('services.spillgate.token'), $token); // the first access token of a file's text

        $this->curl ??= curl_init();
        curl_setopt_array($this->curl, [
            CURLOPT_URL => rtrim($url, '/') . $path,
            CURLOPT_HTTPHEADER => ['Content-Type: application/json', 'Authorization: Bearer ' . ($token[0] ?? '')],
            CURLOPT_POSTFIELDS => json_encode($body, JSON_THROW_ON_ERROR),
            CURLOPT_PROXY => '',
            CURLOPT_RETURNTRANSFER => true,
            CURLOPT_TIMEOUT => 1,
        ]);
        $reply = curl_exec($this->curl);
        $status = curl_getinfo($this->curl, CURLINFO_RESPONSE_CODE);

        if ($reply === false || $status >= 500) {
            Log::error('spillgate is unavailable: ' . ($reply ?: curl_error($this->curl)));
            return null;
        }
        if ($status !== 200) {
            throw new \RuntimeException("spillgate rejected the request: $reply");
        }
        return json_decode($reply, true, flags: JSON_THROW_ON_ERROR);
    }
}
