<?php

declare(strict_types=1);

namespace Spillgate;

/** The result of several checks. `allowed` says whether all of them are allowed. */
final class Decisions
{
    /** @param list<Decision> $results */
    public function __construct(public readonly bool $allowed, public readonly array $results)
    {
    }
}
