<?php

declare(strict_types=1);

namespace Spillgate\Laravel;

use Spillgate\{Client, Decision, UnavailableException};

/**
 * The counts of one throttle in spillgate. A limit is one of the objects that Laravel's middleware makes.
 *
 * @internal
 */
final class Counts
{
    private const LARGEST_CAPACITY = 10 ** 12;
    private const LONGEST_PERIOD = 36_500 * 86_400;

    private readonly Client $client;
    private readonly string $name;
    private readonly string $accuracy;

    /** @param ?string $limiterName Null for a throttle with numbers, like `throttle:5,1,prefix`. */
    public function __construct(private readonly Limiter $limiter, ?string $limiterName, string $prefix = '')
    {
        $this->client = app(Client::class);
        $this->name = $limiterName === null ? 'laravel' : 'laravel:' . self::validName($limiterName);

        $accuracy = config('services.spillgate.accuracy');
        $this->accuracy = is_string($accuracy) ? $accuracy : $accuracy[$limiterName ?? $prefix] ?? 'bounded';
    }

    /**
     * Takes the cost from all limits or from none.
     *
     * @return ?array{object, Decision} The limit that denies the request, and its decision.
     */
    public function denial(array $limits, int $cost): ?array
    {
        if (!$limits) {
            return null;
        }

        $byKey = [];
        foreach ($limits as $limit) {
            $byKey[$this->key($limit->key)][] = $limit;
        }
        $merged = array_map(fn (array $group) => $this->merge($group, $cost), array_values($byKey));
        $decisions = $this->client->checks('all', array_column($merged, 'check'))->results;

        // If one check is denied, all are. The response must describe the limit that is the cause.
        $denials = [];
        foreach ($decisions as $index => $decision) {
            $this->remember($merged[$index]['check']['key'], $decision);

            // a peek is allowed even if nothing is left
            $isEnforced = $decision->reason !== 'unavailable' && !$decision->dryRun;
            $isUsedUp = $cost === 0 && $isEnforced && $decision->remaining < 1;
            if (!$decision->allowed || $isUsedUp) {
                $rank = match ($decision->reason) {
                    default => 0,
                    'unconfirmed' => 1,
                    null => 2,
                };
                $denials[$rank] ??= [$merged[$index]['tightest'], $decision];
            }
        }
        return $denials[0] ?? $denials[1] ?? $denials[2] ?? null;
    }

    /** The response exists already, so an outage does not fail it. */
    public function charge(object $limit): void
    {
        $check = $this->merge([$limit], 1)['check'];
        try {
            $this->remember($check['key'], $this->client->charge(...$check));
        } catch (UnavailableException) {
            // the client has logged the outage
        }
    }

    /** Any rate resets a key. */
    public function reset(string $key): void
    {
        $this->client->reset($this->definition(1, 60), $this->key($key));
        request()->attributes->remove("spillgate:{$this->key($key)}");
    }

    /** The attempts that are left after what this request has counted and reset. */
    public function left(object $limit): int|float
    {
        return max(0, $limit->maxAttempts - request()->attributes->get("spillgate:{$this->key($limit->key)}", 0));
    }

    /**
     * Makes one check of the limits that have one key, and finds the limit that denies first.
     *
     * In Laravel's cache, they share a count with the first one's period, and each adds to it after its own test. So a
     * limit has room for what the later ones add. Since Laravel 11, such limits usually arrive with different keys.
     */
    private function merge(array $limits, int $cost): array
    {
        $capacities = [];
        foreach ($limits as $index => $limit) {
            // Laravel grants a window's first request even under a limit of 0
            $capacities[] = max($limit->maxAttempts, 1) + $cost * (count($limits) - 1 - $index);
        }
        $capacity = min($capacities);
        $seconds = $limits[0]->decaySeconds ?? $limits[0]->decayMinutes * 60; // minutes before Laravel 11

        return [
            'check' => [
                'limit' => $this->definition($capacity, (float) $seconds),
                'key' => $this->key($limits[0]->key),
                'cost' => $cost * count($limits),
            ],
            'tightest' => $limits[array_search($capacity, $capacities)],
        ];
    }

    private function remember(string $key, Decision $decision): void
    {
        request()->attributes->set("spillgate:$key", $decision->capacity - $decision->remaining);
    }

    private function definition(int|float $capacity, float $seconds): array
    {
        $milliseconds = max(round(min($seconds, self::LONGEST_PERIOD) * 1000), 1);
        $rate = sprintf('%d/%dms', min($capacity, self::LARGEST_CAPACITY), $milliseconds);
        return [
            'name' => $this->name,
            'rate' => $rate,
            'algorithm' => 'expiring-counter',
            'accuracy' => $this->accuracy,
        ];
    }

    private function key(string|int $key): string
    {
        return config('cache.prefix') . ':' . $this->limiter->stableKey((string) $key);
    }

    /** Two limiters may get one name. Their keys still differ. */
    private static function validName(string $name): string
    {
        return substr(preg_replace('/[^A-Za-z0-9_.:-]/', '_', $name), 0, 120);
    }
}
