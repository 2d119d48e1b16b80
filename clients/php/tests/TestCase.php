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
        array_map(fn (Worker $worker) => $worker->kill(), Worker::$all);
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

    /** Returns for each a server, its lines for [http], its address, and the client's option `tls`. */
    protected static function transports(): array
    {
        [$plain, $secure] = [new Server(), new Server()];
        [$certificate, $key] = [Server::file(''), Server::file('')];
        $socket = Server::file('') . '.sock';
        exec('openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node'
            . " -addext subjectAltName=IP:127.0.0.1 -out $certificate -keyout $key 2>&1");

        $tls = "tls = { cert = '$certificate', key = '$key' }";
        return [
            'tcp' => [$plain, '', $plain->url, null],
            'unix' => [new Server(), "unix = '$socket'", "unix:$socket", null],
            'tls' => [$secure, $tls, "https://$secure->address", ['cafile' => $certificate]],
        ];
    }

    protected static function start(Server $node, string $more, string $url): void
    {
        $node->start(more: $more);
        if (str_starts_with($url, 'unix:')) {
            self::until('the socket listens', fn () => @stream_socket_client('unix://' . substr($url, 5)));
        }
    }

    /** Makes checks for a key, and returns how many are allowed. */
    protected static function allowed(Client $client, string $key, int $checks): int
    {
        return count(array_filter(range(1, $checks), fn () => $client->check('api', $key)->allowed));
    }

    protected function awaitReturn(Client $client, Server $node): void
    {
        self::until('the client returns', function () use ($client, $node): bool {
            $client->check('api', 'probe');
            return $this->log->count("is back at $node->url") === 1;
        });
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

    /** Runs code in a worker, and returns its output. */
    protected static function php(string $code, string ...$settings): string
    {
        return (new Worker($code, ...$settings))->output();
    }
}
