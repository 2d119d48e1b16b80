<?php

declare(strict_types=1);

namespace Spillgate\Laravel;

use Illuminate\Contracts\Auth\Middleware\AuthenticatesRequests;
use Illuminate\Routing\Events\RouteMatched;
use Illuminate\Session\Middleware\StartSession;
use Illuminate\Support\Str;

/**
 * Puts each RateLimit of a route on the right side of `auth`.
 *
 * A limit by user must run after it, and after the session has started. A limit by address that is written before it
 * must stay there, although Laravel moves `auth` forward. Laravel's list of priorities can't say that, because it
 * ignores a middleware's parameters.
 *
 * @internal
 */
final class MiddlewareOrder
{
    public static function arrange(RouteMatched $event): void
    {
        $sorted = app('router')->gatherRouteMiddleware($event->route);
        $limits = self::ofClass(RateLimit::class, $sorted);
        if (!$limits) {
            return;
        }

        $logins = self::ofClass(AuthenticatesRequests::class, $sorted);
        $sessions = self::ofClass(StartSession::class, $sorted);
        $userIsKnownAt = max([-1, ...array_keys($logins + $sessions)]) + 0.5;

        $router = clone app('router');
        $router->middlewarePriority = [];
        $written = array_flip(array_filter($router->gatherRouteMiddleware($event->route), 'is_string'));

        $places = array_keys($sorted);
        foreach ($limits as $place => $limit) {
            $laterLogins = array_filter($logins, fn (string $login) => $written[$login] > $written[$limit]);

            if (str_ends_with($limit, ',user')) {
                $places[$place] = max($place, $userIsKnownAt);
            } elseif ($laterLogins && !self::mayNeedUser($limit)) {
                $places[$place] = min($place, array_key_first($laterLogins) - 0.5);
            }
        }

        asort($places);
        $event->route->computedMiddleware = array_map(fn (int $place) => $sorted[$place], array_keys($places));
    }

    /** @return array<int, string> The middlewares of a class, by their places. */
    private static function ofClass(string $class, array $middlewares): array
    {
        return array_filter($middlewares, fn ($one) => is_string($one) && is_a(Str::before($one, ':'), $class, true));
    }

    /** A subclass can choose its key in either of these methods. */
    private static function mayNeedUser(string $limit): bool
    {
        $class = new \ReflectionClass(Str::before($limit, ':'));
        $isOwn = fn (string $method) => $class->getMethod($method)->class !== RateLimit::class;
        return $isOwn('key') || $isOwn('handle');
    }
}
