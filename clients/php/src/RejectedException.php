<?php

declare(strict_types=1);

namespace Spillgate;

/** A server has rejected the call, for example because the limit is unknown or the access token is wrong. */
final class RejectedException extends \RuntimeException
{
}
