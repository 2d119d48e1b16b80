<?php

declare(strict_types=1);

namespace Spillgate\Tests;

/** Code in a process of its own, in which warnings are exceptions. It ends with the test. */
final class Worker
{
    /** @var list<self> */
    public static array $all = [];

    private mixed $process;
    private mixed $output;

    public function __construct(string $code, string ...$settings)
    {
        $start = 'set_error_handler(fn ($level, $message) => throw new ErrorException($message));'
            . 'require getenv("APPLICATIONS") . "/php/vendor/autoload.php";';
        $command = [PHP_BINARY, '-n', ...$settings, '-r', $start . $code];

        $this->process = proc_open($command, [1 => ['pipe', 'w']], $pipes);
        $this->output = $pipes[1];
        self::$all[] = $this;
    }

    /** Waits for the end. */
    public function output(): string
    {
        return stream_get_contents($this->output);
    }

    public function line(): string
    {
        return rtrim((string) fgets($this->output));
    }

    public function signal(int $signal): void
    {
        proc_terminate($this->process, $signal);
    }

    public function kill(): void
    {
        if ($this->process) {
            $this->signal(SIGKILL);
            proc_close($this->process);
            $this->process = null;
        }
    }
}
