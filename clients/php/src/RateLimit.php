<?php

declare(strict_types=1);

namespace Spillgate;

use Psr\Http\Message\{ResponseFactoryInterface, ResponseInterface, ServerRequestInterface};
use Psr\Http\Server\{MiddlewareInterface, RequestHandlerInterface};

/** A PSR-15 middleware that counts each request under a limit. */
final class RateLimit implements MiddlewareInterface
{
    /**
     * @param ?\Closure $keyOf Returns a request's key, or Key::Skip. The default is the key of the client's address.
     * @param ?\Closure(ServerRequestInterface, Decision): ResponseInterface $onDenial Returns the denial's response.
     */
    public function __construct(
        private readonly Client $client,
        private readonly ResponseFactoryInterface $responses,
        private readonly string|array $limit = 'api',
        private readonly ?\Closure $keyOf = null,
        private readonly ?\Closure $onDenial = null,
    ) {
    }

    public function process(ServerRequestInterface $request, RequestHandlerInterface $handler): ResponseInterface
    {
        $key = $this->keyOf ? ($this->keyOf)($request) : self::addressKey($request);
        if ($key === Key::Skip) {
            return $handler->handle($request);
        }

        $decision = $this->client->check($this->limit, (string) $key);
        $decision->awaitTurn();

        $response = $decision->allowed ? $handler->handle($request) : $this->deny($request, $decision);
        foreach ($decision->headers as $name => $value) {
            // an inner limit may have set its own
            $response = $response->hasHeader($name) ? $response : $response->withHeader($name, $value);
        }
        return $response;
    }

    private function deny(ServerRequestInterface $request, Decision $decision): ResponseInterface
    {
        return $this->onDenial ? ($this->onDenial)($request, $decision) : $this->responses->createResponse(429);
    }

    private static function addressKey(ServerRequestInterface $request): string
    {
        return Key::ofAddress((string) ($request->getServerParams()['REMOTE_ADDR'] ?? ''));
    }
}
