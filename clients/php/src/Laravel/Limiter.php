<?php

declare(strict_types=1);

namespace Spillgate\Laravel;

use Illuminate\Cache\RateLimiter;
use Spillgate\Internal\{Memory, OutageLog};

/**
 * Passes the application's resets on to spillgate. The inherited methods still count in the cache.
 *
 * It is not final, because `RateLimiter::shouldReceive` makes a subclass.
 */
class Limiter extends RateLimiter
{
    public function __construct(RateLimiter $original)
    {
        parent::__construct($original->cache);
        $this->limiters = $original->limiters;
    }

    /** `clear` calls this too, also for jobs and logins that never used `throttle`. So it must not fail. */
    public function resetAttempts($key)
    {
        try {
            foreach ([...$this->limitersOf((string) $key), null] as $name) {
                (new Counts($this, $name))->reset((string) $key);
            }
        } catch (\Exception | \ValueError $error) {
            $log = new OutageLog(new Memory([config('services.spillgate.url'), base_path()]), app('log'));
            $log->rarely('reset', "RateLimiter::clear has not reset the count of throttle: {$error->getMessage()}");
        }

        return parent::resetAttempts($key);
    }

    /** `clear` has cleaned its key already. A second cleaning can change a key again, but a third can't. */
    public function stableKey(string $key): string
    {
        return $this->cleanRateLimiterKey($this->cleanRateLimiterKey($key));
    }

    /** Returns the names of the limiters that can have made a key. It is a hash, or it begins with the name. */
    private function limitersOf(string $key): array
    {
        $names = array_map('strval', array_keys($this->limiters));
        if (preg_match('/^[\da-f]{32}$/', $key)) {
            return $names;
        }

        return array_filter($names, fn ($name) => str_starts_with($this->stableKey($key), $this->stableKey("$name:")));
    }
}
