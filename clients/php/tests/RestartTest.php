<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Spillgate\{Policy, UnavailableException};

final class RestartTest extends TestCase
{
    public function testANodeWithoutAShareDecidesTheChecksThatWouldPass(): void
    {
        $client = $this->client([(new Server())->startWithoutShare(), new Server()]);

        // a node without stored records gives each key the largest plan
        self::assertSame(30, self::allowed($client, 'ann', 35));
        self::assertFalse($client->checks('all', [['limit' => 'api', 'key' => 'ann']])->allowed);
        self::assertSame('unavailable', $client->check('unknown', 'ann')->reason);
        self::assertFails(UnavailableException::class, 'status 503', fn () => $client->charge('api', 'bob'));
    }

    public function testAProvisionalDecisionIsTheLastResort(): void
    {
        [$first, $second] = [(new Server())->startWithoutShare(), self::daemon()];

        self::allowed($this->client([$first, $second]), 'ann', 2);

        self::assertSame(2, $second->used('ann'));
        self::assertSame(0, self::allowed($this->client([$first], unavailable: Policy::Deny), 'ann', 1));
    }

    public function testACheckThatMayHaveCountedElsewhereIsNotRepeated(): void
    {
        $client = $this->client([(new Server())->startWithoutShare(), (new Server())->mock('')]);

        self::assertSame('unavailable', $client->check('api', 'ann')->reason);
    }

    public function testARejectedRepeatIsAnOutage(): void
    {
        $node = (new Server())->mock("HTTP/1.0 503 Unavailable\r\n\r\n{\"taken\":false}");

        self::assertSame('unavailable', $this->client([$node])->check('api', 'ann')->reason);
    }

    public function testAClientLeavesADrainedNodeOnlyForAnother(): void
    {
        [$first, $second] = [self::daemon(), self::daemon()];
        $client = $this->client([$first, $second]);

        $first->drain('POST');
        self::allowed($client, 'ann', 3);
        self::assertSame([1, 2], [$first->used('ann'), $second->used('ann')]);

        $second->kill();
        self::assertSame(3, self::allowed($client, 'eve', 5));

        $first->drain('DELETE');
        $this->awaitReturn($client, $first);
    }
}
