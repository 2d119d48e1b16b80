<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Nyholm\Psr7\{Factory\Psr17Factory, Response, ServerRequest};
use Psr\Http\Server\RequestHandlerInterface;
use Spillgate\{Client, Policy, RateLimit, UnavailableException};

final class RateLimitTest extends TestCase
{
    public function testItCountsByAddressAndANullKeyIsTheEmptyOne(): void
    {
        $node = self::daemon();

        $this->statusOf($this->client([$node]));
        $this->statusOf($this->client([$node]), keyOf: fn () => null);

        self::assertSame([1, 1], [$node->used('192.0.2.1'), $node->used('')]);
    }

    public function testItWaitsForItsTurnUnderALeakyBucket(): void
    {
        $client = $this->client([self::daemon()]);
        $begun = microtime(true);

        self::assertSame([200, 200, 200], array_map(fn () => $this->statusOf($client, 'paced'), range(1, 3)));
        self::assertGreaterThan(0.39, microtime(true) - $begun);
    }

    public function testThePolicyDecidesDuringAnOutage(): void
    {
        $status = fn (Policy $policy) => $this->statusOf($this->client([new Server()], unavailable: $policy));

        self::assertSame([200, 429], [$status(Policy::Allow), $status(Policy::Deny)]);
        self::assertFails(UnavailableException::class, 'is unavailable', fn () => $status(Policy::Fail));
    }

    private function statusOf(Client $client, string $limit = 'api', ?\Closure $keyOf = null): int
    {
        $handler = $this->createConfiguredMock(RequestHandlerInterface::class, ['handle' => new Response()]);
        $request = new ServerRequest('GET', '/', serverParams: ['REMOTE_ADDR' => '192.0.2.1']);

        $middleware = new RateLimit($client, new Psr17Factory(), $limit, $keyOf);
        return $middleware->process($request, $handler)->getStatusCode();
    }
}
