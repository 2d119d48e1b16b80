<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Nyholm\Psr7\{Factory\Psr17Factory, Response, ServerRequest};
use Psr\Http\Message\ResponseInterface;
use Psr\Http\Server\RequestHandlerInterface;
use Spillgate\{Client, Decision, Policy, RateLimit, UnavailableException};

final class RateLimitTest extends TestCase
{
    public function testItCountsByAddressAndANullKeyIsTheEmptyOne(): void
    {
        $node = self::daemon();

        $this->statusOf($this->client([$node]));
        $this->statusOf($this->client([$node]), keyOf: fn () => null);

        self::assertSame([1, 1], [$node->used('192.0.2.1'), $node->used('')]);
    }

    public function testItCountsAnIpv6NetworkOnce(): void
    {
        $node = self::daemon();
        $middleware = new RateLimit($this->client([$node]), new Psr17Factory());

        $this->respond($middleware, '2001:db8::1');
        $this->respond($middleware, '2001:db8::2');

        self::assertSame(2, $node->used('2001:db8::/64'));
    }

    public function testTheApplicationWritesTheResponseToADenial(): void
    {
        $onDenial = fn (ServerRequest $request, Decision $decision)
            => new Response(418, [], "{$request->getMethod()} $decision->reason");
        $middleware = new RateLimit($this->client([self::daemon()]), new Psr17Factory(), onDenial: $onDenial);

        [, , $allowed, $denied] = array_map(fn () => $this->respond($middleware), range(1, 4));

        self::assertSame([200, 418], [$allowed->getStatusCode(), $denied->getStatusCode()]);
        self::assertSame('GET over_limit', (string) $denied->getBody());
        self::assertTrue($denied->hasHeader('Retry-After'));
    }

    public function testEachTestOfAnApplicationCanHaveItsOwnCounts(): void
    {
        putenv('SPILLGATE_URL=' . self::daemon()->url);

        foreach (range(1, 2) as $test) {
            $client = new Client(timeout: self::PATIENT, prefix: bin2hex(random_bytes(8)), unavailable: Policy::Fail);
            self::assertSame([200, 200, 200, 429], array_map(fn () => $this->statusOf($client), range(1, 4)));
        }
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
        return $this->respond(new RateLimit($client, new Psr17Factory(), $limit, $keyOf))->getStatusCode();
    }

    private function respond(RateLimit $middleware, string $address = '192.0.2.1'): ResponseInterface
    {
        $handler = $this->createConfiguredMock(RequestHandlerInterface::class, ['handle' => new Response()]);
        $request = new ServerRequest('GET', '/', serverParams: ['REMOTE_ADDR' => $address]);

        return $middleware->process($request, $handler);
    }
}
