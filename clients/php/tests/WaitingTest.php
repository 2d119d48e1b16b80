<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Spillgate\Internal\Memory;

/** A worker waits for a node. The test's process is another worker, which shares its files. */
final class WaitingTest extends TestCase
{
    public function testOtherWorkersLeaveANodeThatHangsWhileTheFirstCallStillWaits(): void
    {
        foreach (self::transports() as $name => [$first, $more, $url, $tls]) {
            self::start($first, $more, $url);
            $second = new Server();
            $secondUrl = $tls ? "https://$second->address" : $second->url;
            $second->start(more: $tls ? $more : '');
            $client = $this->client([$url, $secondUrl], tls: $tls);

            $first->hang();
            $worker = self::checking([$url, $secondUrl], $tls);
            self::awaitSuspicion([$url, $secondUrl], $tls);
            self::assertSame(3, self::allowed($client, 'ann', 5), $name);

            $first->resume();
            self::assertSame('decided', $worker->output(), $name);
            self::assertSame(3, self::allowed($client, 'ann', 5), $name);
        }
        self::assertSame('', $this->log->text);
    }

    public function testASuspectedNodeStillDecidesIfNoOtherDoes(): void
    {
        $node = self::daemon();
        $urls = [$node->url, (new Server())->url];

        $node->hang();
        $worker = self::checking($urls);
        self::awaitSuspicion($urls);
        $worker->kill();
        $node->resume();

        self::assertSame(3, self::allowed($this->client($urls), 'ann', 5));
    }

    public function testASuspectedNodeGivesWayToNoAddressThatHangsOrHasOnlyAProxy(): void
    {
        $proxy = (new Server())->mock("HTTP/1.1 502 Bad Gateway\r\n\r\n", readiness: '502 Bad Gateway');
        $hung = self::daemon();
        $hung->hang();

        foreach ([$proxy, $hung] as $second) {
            $node = self::daemon();
            $urls = [$node->url, $second->url];

            $node->hang();
            $worker = self::checking($urls);
            self::awaitSuspicion($urls);
            $worker->kill();
            $node->resume();

            self::assertSame(3, self::allowed($this->client($urls), 'ann', 4));
        }
    }

    public function testANodeThatHoldsACheckIsNotSuspected(): void
    {
        // on a busy machine, /readyz can miss its short timeout
        self::until('a worker waits without a suspicion', function (): bool {
            $urls = [(new Server())->mock('', 'keep')->url, (new Server())->url];
            $worker = self::checking($urls);
            usleep(500_000);
            $worker->kill();

            return !self::isSuspected($urls);
        });
    }

    /** With TLS, the worker is stopped in its handshake. Otherwise it is stopped while it waits for the response. */
    public function testAWorkerThatWasStoppedForLongerThanTheTimeoutGetsItsDecision(): void
    {
        foreach (self::transports() as $name => [$node, $more, $url, $tls]) {
            self::start($node, $more, $url);
            $node->hang();
            $worker = self::checking([$url], $tls, timeout: 1);

            usleep(30_000);
            $worker->signal(SIGSTOP);
            usleep(1_200_000);
            $node->resume();
            $worker->signal(SIGCONT);

            self::assertSame('decided', $worker->output(), $name);
        }
    }

    /** Returns a worker that is about to make a check. */
    private static function checking(array $urls, ?array $tls = null, int $timeout = self::PATIENT): Worker
    {
        $options = var_export(['url' => $urls, 'tls' => $tls, 'timeout' => $timeout], true);
        $worker = new Worker(<<<PHP
            \$client = new Spillgate\Client(...$options);
            echo "ready\\n";
            echo \$client->check('api', 'first')->reason ?? 'decided';
            PHP);

        self::assertSame('ready', $worker->line());
        return $worker;
    }

    private static function awaitSuspicion(array $urls, ?array $tls = null): void
    {
        self::until('the first node is suspected', fn () => self::isSuspected($urls, $tls));
    }

    /** A call can't find this out, because it would wait for the node itself. */
    private static function isSuspected(array $urls, ?array $tls = null): bool
    {
        return (new Memory([$urls, $tls, (float) self::PATIENT, 'allow']))->get("suspected $urls[0]") > 0;
    }
}
