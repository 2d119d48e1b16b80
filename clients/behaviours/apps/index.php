<?php // An application with the PSR-15 middleware of docs/integrations/php.md.

use Nyholm\Psr7\{Factory\Psr17Factory, Response, ServerRequest};
use Psr\Http\Message\{ResponseInterface, ServerRequestInterface};

// a warning must fail a test
set_error_handler(fn ($level, $message) => throw new ErrorException($message));

require 'Nyholm/Psr7/autoload.php';
require 'Spillgate.php';
require 'RateLimit.php';

$hello = new class implements Psr\Http\Server\RequestHandlerInterface {
    public function handle(ServerRequestInterface $request): ResponseInterface
    {
        if (str_starts_with($_SERVER['REQUEST_URI'], '/refused')) {
            return new Response(429, ['RateLimit' => '"login";a=0']);
        }
        if (str_starts_with($_SERVER['REQUEST_URI'], '/login')) {
            return new Response(401);
        }
        return new Response(200, [], "Hello\n");
    }
};
$response = (new RateLimit(new Psr17Factory()))->process(new ServerRequest('GET', '/', serverParams: $_SERVER), $hello);
http_response_code($response->getStatusCode());
foreach (array_keys($response->getHeaders()) as $name) {
    header("$name: {$response->getHeaderLine($name)}");
}
echo $response->getBody();
