<?php

declare(strict_types=1);

namespace Spillgate;

/** The result of a check or a charge. The manual's page on the HTTP API explains its fields. */
final class Decision
{
    /**
     * @param ?string $reason Why the request was denied. It is "unavailable" if the policy for outages has decided.
     * @param ?int $retryAfterMs Null if the request can never be allowed, or if no node has decided it.
     * @param array<string, string> $headers RateLimit, RateLimit-Policy and Retry-After. Only `check` sets them.
     */
    public function __construct(
        public readonly bool $allowed,
        public readonly ?string $reason,
        public readonly int $capacity = 0,
        public readonly int $remaining = 0,
        public readonly ?int $retryAfterMs = null,
        public readonly int $resetAfterMs = 0,
        public readonly int $delayMs = 0,
        public readonly bool $dryRun = false,
        public readonly array $headers = [],
    ) {
    }

    /** @internal */
    public static function fromJson(array $json, array $headers = []): self
    {
        return new self(
            $json['allowed'],
            $json['reason'],
            $json['capacity'],
            $json['remaining'],
            $json['retry_after_ms'],
            $json['reset_after_ms'],
            $json['delay_ms'],
            $json['dry_run'] ?? false,
            $headers,
        );
    }

    /** Under a leaky bucket, waits until an allowed request may proceed. */
    public function awaitTurn(): void
    {
        if ($this->allowed && $this->delayMs > 0) {
            usleep($this->delayMs * 1000);
        }
    }
}
