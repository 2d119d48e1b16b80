<?php

declare(strict_types=1);

namespace Spillgate;

/** No node has decided the call. */
final class UnavailableException extends \RuntimeException
{
}
