<?php

declare(strict_types=1);

namespace Spillgate;

use Psr\Http\Message\{ResponseFactoryInterface, ResponseInterface, ServerRequestInterface};
use Psr\Http\Server\{MiddlewareInterface, RequestHandlerInterface};

/** A PSR-15 middleware that counts each request under a limit. */
final class RateLimit implements MiddlewareInterface
{
    /** @param ?\Closure $keyOf Returns a request's key, or Key::Skip. The default is the client's address. */
    public function __construct(
        private readonly Client $client,
        private readonly ResponseFactoryInterface $responses,
        private readonly string|array $limit = 'api',
        private readonly ?\Closure $keyOf = null,
    ) {
    }

    public function process(ServerRequestInterface $request, RequestHandlerInterface $handler): ResponseInterface
    {
        $key = $this->keyOf ? ($this->keyOf)($request) : $request->getServerParams()['REMOTE_ADDR'] ?? null;
        if ($key === Key::Skip) {
            return $handler->handle($request);
        }

        $decision = $this->client->check($this->limit, (string) $key);
        $decision->awaitTurn();

        $response = $decision->allowed ? $handler->handle($request) : $this->responses->createResponse(429);
        foreach ($decision->headers as $name => $value) {
            // an inner limit may have set its own
            $response = $response->hasHeader($name) ? $response : $response->withHeader($name, $value);
        }
        return $response;
    }
}
