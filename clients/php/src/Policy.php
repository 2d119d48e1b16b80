<?php

declare(strict_types=1);

namespace Spillgate;

/** What becomes of a check that no node decides. */
enum Policy: string
{
    case Allow = 'allow';
    case Deny = 'deny';
    case Fail = 'error';
}
