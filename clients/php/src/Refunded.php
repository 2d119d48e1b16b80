<?php

declare(strict_types=1);

namespace Spillgate;

/** The result of a refund or a reset. */
final class Refunded
{
    public function __construct(
        public readonly int $refunded,
        public readonly int $capacity,
        public readonly int $remaining,
    ) {
    }
}
