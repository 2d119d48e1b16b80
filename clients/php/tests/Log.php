<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Psr\Log\AbstractLogger;

final class Log extends AbstractLogger
{
    public string $text = '';

    public function log($level, $message, array $context = []): void
    {
        $this->text .= "$message\n";
    }

    public function count(string $text): int
    {
        return substr_count($this->text, $text);
    }
}
