<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Psr\Log\LoggerInterface;
use Spillgate\{Client, Policy, RejectedException, UnavailableException};

final class FailoverTest extends TestCase
{
    private const CHECKS = [['limit' => 'api', 'key' => 'ann']];

    public function testTheLogHasEachNodeThatIsLeftAndEachReturn(): void
    {
        [$first, $second] = [new Server(), new Server()];
        $client = $this->client([$first, $second, self::daemon()]);

        self::assertSame(3, self::allowed($client, 'ann', 20));
        $this->awaitReturn($client, $first->start());
        $client->check('api', 'bob');

        self::assertSame(1, $first->used('bob'));
        self::assertSame(
            "spillgate is unavailable at $first->url: Connection refused\n"
                . "spillgate is unavailable at $second->url: Connection refused\n"
                . "spillgate is back at $first->url\n",
            $this->log->text,
        );
    }

    public function testAHangCostsOnlyTheRequestUnderWay(): void
    {
        [$first, $second] = [self::daemon(), self::daemon()];
        $client = $this->client([$first, $second], timeout: 1);

        $first->hang();
        self::assertSame('unavailable', $client->check('api', 'late')->reason);
        self::assertSame(0, $second->used('late'));
        self::assertSame(3, self::allowed($client, 'ann', 20));

        $first->resume();
        $this->awaitReturn($client, $first);
        self::assertSame(0, $first->used('ann'));
    }

    public function testOneSlowCheckDoesNotSwitchOtherKeysOff(): void
    {
        // on a busy machine, /readyz can miss its short timeout
        self::until('a client stays with the node', function (): bool {
            $this->log = new Log();
            $client = $this->client([(new Server())->mock('', 'keep')], timeout: 0.2);

            self::assertSame('unavailable', $client->check('api', 'slow')->reason);
            return $this->log->count('is unavailable at') === 0;
        });
    }

    public function testASlowNodeIsNotLeftForBeingNotReady(): void
    {
        // on a busy machine, /readyz can miss its short timeout
        self::until('a client stays with the node', function (): bool {
            $this->log = new Log();
            $node = (new Server())->mock('', 'keep', "503 Unavailable\r\nContent-Type: application/problem+json");

            self::assertSame('unavailable', $this->client([$node], timeout: 0.2)->check('api', 'slow')->reason);
            return $this->log->count('is unavailable at') === 0;
        });
    }

    public function testASlowAddressIsLeftIfOnlyItsProxyResponds(): void
    {
        $this->client([(new Server())->mock('', 'keep', '503 Unavailable')], timeout: 0.2)->check('api', 'slow');

        self::assertSame(1, $this->log->count('is unavailable at'));
    }

    public function testARequestThatMayHaveCountedIsNotSentAgain(): void
    {
        $second = self::daemon();
        $cutOff = "HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{";

        foreach (['', $cutOff, "HTTP/1.1 503 Busy\r\nConnection: close\r\n\r\n{\"detail\":\"busy\"}"] as $response) {
            $client = $this->client([(new Server())->mock($response), $second]);

            self::assertFails(UnavailableException::class, 'is unavailable', fn () => $client->charge('api', 'ann'));
            self::assertSame(0, $second->used('ann'));
        }
    }

    public function testTheOnlyNodeCountsAgainAsSoonAsItIsBackAndTheLogHasTheSum(): void
    {
        $node = new Server();
        $client = $this->client([$node]);
        self::assertSame(50, self::allowed($client, 'ann', 50));
        self::assertSame(2, $this->log->count("\n"));

        $node->start();
        self::assertSame(3, self::allowed($client, 'ann', 5));

        $summary = 'requests that passed uncounted, because spillgate did not decide them:';
        self::assertSame(1, $this->log->count("$summary 1 (Connection refused)\n"));
        self::assertSame(1, $this->log->count("$summary 49\n"));
        $this->awaitReturn($client, $node);

        $node->kill();
        self::allowed($client, 'ann', 7);
        $node->start();
        self::until('the node is back', fn () => $client->check('api', 'ann') && $this->log->count('back') > 1);
        self::assertSame(1, $this->log->count("$summary 7\n"));
    }

    public function testTheLogHasTheSumAlsoIfAnotherNodeTakesOver(): void
    {
        $second = new Server();
        $client = $this->client([new Server(), $second]);
        self::allowed($client, 'ann', 45);

        $second->start();
        $client->check('api', 'ann');

        self::assertSame(1, $this->log->count("did not decide them: 44\n"));
    }

    public function testThePolicyDecidesOnlyChecks(): void
    {
        foreach (['passed uncounted' => Policy::Allow, 'were denied' => Policy::Deny] as $outcome => $policy) {
            $client = $this->client([new Server()], unavailable: $policy);

            $decisions = $client->checks('all', self::CHECKS);

            self::assertSame($policy === Policy::Allow, $decisions->allowed);
            self::assertSame(['unavailable'], array_column($decisions->results, 'reason'));
            self::assertSame(1, $this->log->count("requests that $outcome"));
            self::assertFails(UnavailableException::class, 'refused', fn () => $client->reset('api', 'ann'));
        }

        $client = $this->client([new Server()], unavailable: Policy::Fail);
        self::assertFails(UnavailableException::class, 'refused', fn () => $client->checks('all', self::CHECKS));
    }

    public function testALaterNodeThatRejectsTheTokenIsSkipped(): void
    {
        [$stale, $last] = [self::daemon('not-' . self::TOKEN), self::daemon(self::TOKEN)];
        $client = $this->client([new Server(), $stale, $last], token: self::TOKEN);

        self::assertSame(3, self::allowed($client, 'ann', 20));
        self::assertSame(1, $this->log->count("rejected the request at $stale->url"));

        $last->kill();
        foreach (range(1, 3) as $try) {
            self::assertFails(RejectedException::class, "$stale->url: status 401", fn () => $client->check('api', 1));
        }
    }

    public function testAFirstNodeThatRejectsTheTokenFailsTheCall(): void
    {
        $client = $this->client([self::daemon('not-' . self::TOKEN), self::daemon(self::TOKEN)], token: self::TOKEN);

        self::assertFails(RejectedException::class, 'status 401', fn () => $client->check('api', 'ann'));
    }

    public function testALogThatFailsDoesNotFailTheCall(): void
    {
        $logger = $this->createStub(LoggerInterface::class);
        $logger->method('log')->willThrowException(new \UnexpectedValueException('the log can not be opened'));
        $this->iniSet('error_log', $file = tempnam(sys_get_temp_dir(), 'log'));

        self::assertSame(3, self::allowed($this->client([new Server(), self::daemon()], logger: $logger), 'ann', 4));
        self::assertStringContainsString('is unavailable at', file_get_contents($file));
    }
}
