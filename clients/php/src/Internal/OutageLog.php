<?php

declare(strict_types=1);

namespace Spillgate\Internal;

use Psr\Log\LoggerInterface;
use Spillgate\Policy;

/** Reports an outage in a few lines, however many requests and workers it affects. */
final class OutageLog
{
    private const INTERVAL_MS = 60_000;

    public function __construct(
        private readonly Memory $memory,
        private readonly ?LoggerInterface $logger,
        private readonly Policy $policy = Policy::Allow,
    ) {
    }

    public function left(string $address, string $cause): void
    {
        $this->write('error', "spillgate is unavailable at $address: $cause");
    }

    public function back(string $address): void
    {
        $this->report();
        $this->write('warning', "spillgate is back at $address");
    }

    /** Counts a check that no node has decided. */
    public function undecided(string $cause): void
    {
        $this->memory->update('unreported', fn ($count) => $count + 1);
        if ($this->memory->claim('reported', self::INTERVAL_MS)) {
            $this->report(" ($cause)");
        }
    }

    /** PHP has no timer. So a call that succeeds reports the rest, also if the node that has failed never returns. */
    public function decided(): void
    {
        if ($this->memory->get('unreported') > 0 && $this->memory->claim('recovered', self::INTERVAL_MS)) {
            $this->report();
        }
    }

    /** Writes at most one line a minute on a topic. */
    public function rarely(string $topic, string $line): void
    {
        if ($this->memory->claim($topic, self::INTERVAL_MS)) {
            $this->write('error', $line);
        }
    }

    private function report(string $suffix = ''): void
    {
        $count = $this->memory->update('unreported', fn () => 0);
        $outcome = match ($this->policy) {
            Policy::Allow => 'passed uncounted',
            Policy::Deny => 'were denied',
            Policy::Fail => 'failed',
        };
        if ($count > 0) {
            $this->write('error', "requests that $outcome, because spillgate did not decide them: $count$suffix");
        }
    }

    private function write(string $level, string $line): void
    {
        try {
            $this->logger ? $this->logger->log($level, $line) : error_log($line);
        } catch (\Exception) {
            // a failing log must not fail the request
            error_log($line);
        }
    }
}
