<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Spillgate\Client;

abstract class TestCase extends \PHPUnit\Framework\TestCase
{
    /** A timeout that no busy machine exceeds. */
    public const PATIENT = 20;
    protected const TOKEN = 'the-access-token-of-these-tests-0123456789';

    protected Log $log;

    public static function until(string $what, \Closure $holds): void
    {
        for ($end = time() + self::PATIENT; !$holds(); usleep(10_000)) {
            if (time() > $end) {
                self::fail("not in time: $what");
            }
        }
    }

    protected function setUp(): void
    {
        $this->log = new Log();
        // as in many applications, an @ does not silence a warning
        set_error_handler(function (int $level, string $message, string $file): void {
            if (!str_starts_with($file, __DIR__) || error_reporting() & $level) {
                throw new \ErrorException($message);
            }
        });
    }

    protected function tearDown(): void
    {
        restore_error_handler();
        array_map(fn (Server $server) => $server->kill(), Server::$all);
        array_map('putenv', ['SPILLGATE_URLS', 'SPILLGATE_URL', 'SPILLGATE_TOKEN']);
    }

    /** @param list<Server|string> $nodes */
    protected function client(array $nodes, mixed ...$options): Client
    {
        $urls = array_map(fn ($node) => $node->url ?? $node, $nodes);
        return new Client($urls, ...$options + ['timeout' => self::PATIENT, 'logger' => $this->log]);
    }

    protected static function daemon(string $token = '', string $more = ''): Server
    {
        return (new Server())->start($token, $more);
    }

    /** Makes checks for a key, and returns how many are allowed. */
    protected static function allowed(Client $client, string $key, int $checks): int
    {
        return count(array_filter(range(1, $checks), fn () => $client->check('api', $key)->allowed));
    }

    protected static function assertFails(string $class, string $text, \Closure $call): void
    {
        try {
            $call();
        } catch (\Exception $error) {
            self::assertInstanceOf($class, $error);
            self::assertStringContainsString($text, $error->getMessage());
            return;
        }
        self::fail("no error with $text");
    }

    /** Runs code in a process of its own, in which warnings are exceptions. Returns its output. */
    protected static function php(string $code, string ...$settings): string
    {
        $start = 'set_error_handler(fn ($level, $message) => throw new ErrorException($message));'
            . 'require getenv("APPLICATIONS") . "/php/vendor/autoload.php";';
        $process = proc_open([PHP_BINARY, '-n', ...$settings, '-r', $start . $code], [1 => ['pipe', 'w']], $pipes);

        $output = stream_get_contents($pipes[1]);
        proc_close($process);
        return $output;
    }
}
