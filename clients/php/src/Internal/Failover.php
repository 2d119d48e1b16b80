<?php

declare(strict_types=1);

namespace Spillgate\Internal;

use Spillgate\{RejectedException, UnavailableException};

/** Sends a request to the first node that takes it. */
final class Failover
{
    /** @param non-empty-list<Node> $nodes */
    public function __construct(private readonly array $nodes)
    {
    }

    /** Returns a response with status 200. */
    public function post(string $path, array $request): Response
    {
        $body = json_encode($request, JSON_THROW_ON_ERROR);
        $cause = 'no node responds';
        $rejection = null;

        foreach ($this->candidates() as $node) {
            try {
                $response = $node->post($path, $body);
            } catch (Failure $failure) {
                $cause = $failure->getMessage();
                if ($failure->mayHaveCounted) {
                    break;
                }
                continue;
            }
            if ($response->status === 200) {
                return $response;
            }

            $rejection = "spillgate rejected the request at $node->name: {$response->problem()}";
            if ($response->status !== 401 || $node === $this->nodes[0]) {
                break;
            }
            $node->reportRejection($rejection);
        }

        // A wrong access token is no outage, because it must not switch the limits off.
        if ($rejection !== null) {
            throw new RejectedException($rejection);
        }
        throw new UnavailableException("spillgate is unavailable: $cause");
    }

    /** Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does. */
    private function candidates(): \Generator
    {
        $down = [];
        foreach ($this->nodes as $index => $node) {
            if ($index < count($this->nodes) - 1) {
                $node->probeIfUnknown();
            }

            $state = $node->probedState();
            if ($state === Node::UP) {
                yield $node;
            } elseif ($state !== Node::SILENT) {
                $down[] = $node;
            }
        }
        yield from $down;
    }
}
