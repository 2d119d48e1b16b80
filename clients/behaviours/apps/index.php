<?php // An application with the PSR-15 middleware. packages.py describes it.

use Nyholm\Psr7\{Factory\Psr17Factory, Response, ServerRequest};
use Psr\Http\Message\{ResponseInterface, ServerRequestInterface};
use Psr\Http\Server\RequestHandlerInterface;
use Spillgate\{Client, Key, Policy, RateLimit};

// a warning must fail a test
set_error_handler(fn ($level, $message) => throw new ErrorException($message));

require 'Nyholm/Psr7/autoload.php';
require __DIR__ . '/vendor/autoload.php';

final class Handler implements RequestHandlerInterface
{
    public function __construct(private Closure $respond)
    {
    }

    public function handle(ServerRequestInterface $request): ResponseInterface
    {
        return ($this->respond)($request);
    }
}

$client = new Client(
    timeout: (getenv('SPILLGATE_TIMEOUT') ?: 1000) / 1000,
    tls: is_file('ca.pem') ? ['cafile' => __DIR__ . '/ca.pem'] : null,
    unavailable: Policy::from(getenv('SPILLGATE_UNAVAILABLE') ?: 'allow'),
);
$responses = new Psr17Factory();
$path = parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH);

$hello = new Handler(fn () => match ($path) {
    '/refused' => new Response(429, ['RateLimit' => '"login";a=0']),
    '/login' => new Response(401),
    default => new Response(200, [], "Hello\n"),
});
$keyInQuery = fn () => $path === '/health' ? Key::Skip : $_GET['key'] ?? null;
$api = new RateLimit($client, $responses, 'api', getenv('KEY') === 'address' ? null : $keyInQuery);
$limited = new Handler(fn ($request) => $api->process($request, $hello));
$daily = new RateLimit($client, $responses, 'daily');

// the test stands for a proxy
$_SERVER['REMOTE_ADDR'] = $_SERVER['HTTP_X_FORWARDED_FOR'] ?? $_SERVER['REMOTE_ADDR'];
$request = new ServerRequest('GET', $path, serverParams: $_SERVER);
$response = $path === '/stacked' ? $daily->process($request, $limited) : $limited->handle($request);

http_response_code($response->getStatusCode());
foreach (array_keys($response->getHeaders()) as $name) {
    header("$name: {$response->getHeaderLine($name)}");
}
echo $response->getBody();
