<?php

declare(strict_types=1);

namespace Spillgate\Laravel;

use Illuminate\Http\Request;
use Spillgate\{Client, Decision, Key};
use Symfony\Component\HttpFoundation\Response;

/** A middleware that counts each request under a limit that spillgate defines. */
class RateLimit
{
    public function __construct(private readonly Client $client)
    {
    }

    public function handle(Request $request, \Closure $next, string $limit = 'api', string $by = 'address'): Response
    {
        $key = $this->key($request, $by);
        if ($key === Key::Skip) {
            return $next($request);
        }

        $decision = $this->client->check($limit, (string) $key);
        $decision->awaitTurn();

        $response = $decision->allowed ? $next($request) : $this->denial($request, $decision);
        // an inner limit may have set its own
        $response->headers->add(array_filter(
            $decision->headers,
            fn (string $name) => !$response->headers->has($name),
            ARRAY_FILTER_USE_KEY,
        ));
        return $response;
    }

    /** A subclass can return another key, or Key::Skip. */
    protected function key(Request $request, string $by): mixed
    {
        return match ($by) {
            'address' => Key::ofAddress((string) $request->ip()),
            'user' => $request->user()?->getAuthIdentifier() ?? Key::ofAddress((string) $request->ip()),
        };
    }

    /** A subclass can return another response. It gets the limit's headers afterwards. */
    protected function denial(Request $request, Decision $decision): Response
    {
        return response('Too Many Requests', 429);
    }
}
