<?php

declare(strict_types=1);

namespace Spillgate\Internal;

/** An endpoint with a circuit breaker that all workers share. After a failure, only its /readyz brings it back. */
final class Node
{
    public const UP = 0;
    /** The node fails quickly, for example because it refuses connections or has no share. */
    public const DOWN = 1;
    /** The node lets requests time out. */
    public const SILENT = 2;

    private const PROBE_INTERVAL_MS = 1000;
    private const PROBE_WAIT = 0.1;
    /** A node that takes over from a suspected one may be distant. */
    private const SUCCESSOR_WAIT = 0.5;
    /** One of so many probes may take the whole timeout, so that a distant node can come back too. */
    private const LONG_PROBE_EVERY = 5;

    public readonly string $name;
    private bool $hasRaisedSuspicion = false;

    public function __construct(
        private readonly Endpoint $endpoint,
        private readonly float $timeout,
        private readonly Memory $memory,
        private readonly OutageLog $log,
    ) {
        $this->name = $endpoint->name;
    }

    /**
     * Without shared memory, each request begins with no knowledge of a hang. So it first asks /readyz.
     * A node that fails this probe may only be distant, so it remains the last resort.
     */
    public function probeIfUnknown(): void
    {
        if ($this->memory->isShared() || $this->memory->update("known $this->name", fn () => 1) === 1) {
            return;
        }

        if ($failure = $this->lackOfResponse(self::PROBE_WAIT, $this->epoch())) {
            $this->leave(new Failure($failure->getMessage(), mayHaveCounted: false));
        }
    }

    /** A node that has closed a connection may be drained, or between two processes. A new connection would wait. */
    public function leaveIfClosing(): void
    {
        $closed = "closed $this->name";
        if (!$this->memory->get($closed) || !$this->memory->update($closed, fn () => 0)) {
            return;
        }

        $isUp = $this->memory->get("state $this->name") === self::UP;
        if ($isUp && $failure = $this->probe(self::PROBE_WAIT, $this->epoch())) {
            // also after a timeout, the node remains a last resort
            $this->leave(new Failure($failure->getMessage(), mayHaveCounted: false));
        }
    }

    /** Returns the node's state. If a probe is due, it first makes one. */
    public function probedState(): int
    {
        $state = $this->memory->get("state $this->name");
        if ($state === self::UP || !$this->memory->claim("probed $this->name", self::PROBE_INTERVAL_MS)) {
            return $state;
        }

        $earlierProbes = $this->memory->update("probes $this->name", fn ($count) => $count + 1);
        $isLong = ($earlierProbes + 1) % self::LONG_PROBE_EVERY === 0;
        $failure = $this->probe($isLong ? $this->timeout : self::PROBE_WAIT, $this->epoch());

        if ($failure === null) {
            if ($this->memory->update("state $this->name", fn () => self::UP) !== self::UP) {
                $this->log->back($this->name);
            }
            return self::UP;
        }

        // a short probe can't tell a hang from a distance
        $next = $failure->timedOut && !$isLong ? $state : self::stateAfter($failure);
        $this->memory->update("state $this->name", fn ($current) => $current === self::UP ? self::UP : $next);
        return $next;
    }

    /** Whether a call waits for the node, which has also failed a probe. Only that call's end shows a hang for sure. */
    public function isSuspected(): bool
    {
        // the call's worker may have been killed
        return microtime(true) * 1000 < $this->memory->get("suspected $this->name");
    }

    public function canTakeOver(): bool
    {
        return !$this->lackOfResponse(min($this->timeout, self::SUCCESSOR_WAIT), $this->epoch());
    }

    /**
     * @param bool $hasSuccessor Whether other calls have a later address to take, should this one find a hang.
     * @throws Failure
     */
    public function post(string $path, #[\SensitiveParameter] string $body, bool $hasSuccessor): Response
    {
        $onSilence = $hasSuccessor ? $this->suspectUnlessItResponds(...) : null;
        try {
            $response = $this->endpoint->send('POST', $path, $body, $this->timeout, $this->epoch(), $onSilence);
            if ($hasSuccessor && !$response->keepsConnection) {
                $this->memory->update("closed $this->name", fn () => 1);
            }
            return $response;
        } catch (Failure $failure) {
            // Otherwise one key that waits for far peers would let all other keys pass uncounted.
            $wasOnlySlow = $failure->timedOut && !$this->lackOfResponse(self::PROBE_WAIT, $this->epoch());
            if ($wasOnlySlow) {
                // If a firewall has forgotten the workers' connections, each would cost a request.
                $this->beginEpoch();
            } else {
                $this->leave($failure);
            }
            throw $failure;
        } finally {
            if ($this->hasRaisedSuspicion) {
                $this->hasRaisedSuspicion = false;
                $this->memory->update("suspected $this->name", fn () => 0);
            }
        }
    }

    public function reportRejection(string $rejection): void
    {
        $this->log->rarely("rejected $this->name", "$rejection; the next address is asked instead");
    }

    private function suspectUnlessItResponds(): void
    {
        // the persistent socket is busy with the call
        if ($this->lackOfResponse(self::PROBE_WAIT, epoch: null)) {
            $until = (int) ((microtime(true) + $this->timeout + 2 * self::PROBE_WAIT) * 1000);
            $this->memory->update("suspected $this->name", fn () => $until);
            $this->hasRaisedSuspicion = true;
        }
    }

    private function leave(Failure $failure): void
    {
        if ($this->memory->update("state $this->name", fn () => self::stateAfter($failure)) === self::UP) {
            $this->beginEpoch();
            $this->memory->update("probes $this->name", fn () => 0);
            $this->log->left($this->name, $failure->getMessage());
        }
    }

    /** A node that is cut off from some peers is not ready, but still decides checks. */
    private function lackOfResponse(float $timeout, ?int $epoch): ?Failure
    {
        $failure = $this->probe($timeout, $epoch);
        return $failure?->isFromNode ? null : $failure;
    }

    private function probe(float $timeout, ?int $epoch): ?Failure
    {
        try {
            $this->endpoint->send('GET', '/readyz', '', $timeout, $epoch);
            return null;
        } catch (Failure $failure) {
            return $failure;
        }
    }

    /** Changes with each outage. If the node's machine was gone, nothing else closes the other workers' connections. */
    private function epoch(): int
    {
        return $this->memory->get("probed $this->name");
    }

    private function beginEpoch(): void
    {
        $this->memory->claim("probed $this->name", 0);
    }

    private static function stateAfter(Failure $failure): int
    {
        return $failure->timedOut ? self::SILENT : self::DOWN;
    }
}
