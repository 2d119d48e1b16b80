<?php

declare(strict_types=1);

namespace Spillgate;

enum Key
{
    /** In place of a key, it lets a request pass a middleware uncounted. */
    case Skip;
}
