<?php

declare(strict_types=1);

namespace Spillgate\Tests;

use Spillgate\Client;

/** The program in the environment variable SPILLGATE as a single node, or a mock. It ends with the test. */
final class Server
{
    private const LIMITS = <<<'TOML'
        [[limit]]
        name = "api"
        rate = "3/365d"
        plan = [{ name = "gold", rate = "30/365d" }]

        [[limit]]
        name = "paced"
        rate = "5/s"
        burst = 100
        algorithm = "leaky-bucket"
        TOML;

    /** @var list<self> */
    public static array $all = [];

    public readonly string $address;
    public readonly string $url;
    private mixed $process = null;
    private mixed $silentSeed = null;
    /** Keeps the port from other programs and later tests. It refuses connections. */
    private readonly mixed $reservation;

    /** Takes a free port that no other test has had, because a client remembers what it knows of an address. */
    public function __construct()
    {
        $this->reservation = stream_socket_server('tcp://127.0.0.1:0', flags: STREAM_SERVER_BIND);
        $this->address = stream_socket_get_name($this->reservation, false);
        $this->url = "http://$this->address";
        self::$all[] = $this;
    }

    /** @param string $more Further lines for the section [http]. */
    public function start(string $token = '', string $more = ''): self
    {
        $more .= $token === '' ? '' : "\ntoken_file = '" . self::file($token) . "'";
        $config = self::file("[http]\nlisten = '$this->address'\n$more\n" . self::LIMITS);
        return $this->run([getenv('SPILLGATE'), 'serve', '--memory-only', '--config', $config]);
    }

    /** The daemon waits for a silent seed. */
    public function startWithoutShare(): self
    {
        $this->silentSeed = stream_socket_server('udp://127.0.0.1:0', flags: STREAM_SERVER_BIND);
        $seed = stream_socket_get_name($this->silentSeed, false);
        $secret = self::file(shell_exec(escapeshellarg(getenv('SPILLGATE')) . ' secret'));

        return $this->start(more: "[cluster]\nlisten = '127.0.0.1:0'\nsecret_file = '$secret'\nseeds = ['$seed']");
    }

    public function mock(string $response, string $afterwards = 'close', string $readiness = '200 OK'): self
    {
        $arguments = [$this->address, $response, $afterwards, "HTTP/1.1 $readiness\r\nContent-Length: 0\r\n\r\n"];
        return $this->run([PHP_BINARY, '-n', __DIR__ . '/mock.php', ...$arguments]);
    }

    public function kill(): void
    {
        if ($this->process) {
            proc_terminate($this->process, SIGKILL);
            proc_close($this->process);
            $this->process = null;
        }
    }

    public function hang(): void
    {
        $id = proc_get_status($this->process)['pid'];
        proc_terminate($this->process, SIGSTOP);
        pcntl_waitpid($id, $status, WUNTRACED);
    }

    public function resume(): void
    {
        proc_terminate($this->process, SIGCONT);
    }

    public function drain(string $method): void
    {
        file_get_contents("$this->url/v1/drain", context: stream_context_create(['http' => ['method' => $method]]));
    }

    /** Returns how many tokens a key has used at this node, under the limit `api`. */
    public function used(string $key): int
    {
        return 3 - (new Client($this->url, timeout: TestCase::PATIENT + 1))->check('api', $key, 0)->remaining;
    }

    public static function file(string $text): string
    {
        $path = tempnam(sys_get_temp_dir(), 'test');
        file_put_contents($path, $text);
        return $path;
    }

    private function run(array $command): self
    {
        $this->process = proc_open($command, [], $pipes, env_vars: ['SPILLGATE_LOG' => 'error']);
        TestCase::until('the server listens', fn () => @stream_socket_client("tcp://$this->address"));
        return $this;
    }
}
