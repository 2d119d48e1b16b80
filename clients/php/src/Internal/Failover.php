<?php

declare(strict_types=1);

namespace Spillgate\Internal;

use Spillgate\{RejectedException, UnavailableException};

/** Sends a request to the first node that takes it. */
final class Failover
{
    /** A node may hang up on a request with more bytes, which would look like an outage. */
    private const LARGEST_REQUEST = 1 << 20;

    /** @param non-empty-list<Node> $nodes */
    public function __construct(private readonly array $nodes, private readonly OutageLog $log)
    {
    }

    /**
     * Returns a response with status 200.
     *
     * @param bool $wouldPass Whether the request passes without one. A provisional decision is then the last resort.
     */
    public function post(string $path, #[\SensitiveParameter] array $request, bool $wouldPass = false): Response
    {
        $body = json_encode($request, JSON_THROW_ON_ERROR);
        if (strlen($body) > self::LARGEST_REQUEST) {
            throw new RejectedException('the request has ' . strlen($body) . ' bytes, but a node takes at most 1 MiB');
        }

        $causes = [];
        $rejection = null;
        $withoutShare = [];

        foreach ($this->candidates() as $node) {
            try {
                $response = $node->post($path, $body, $this->hasSuccessor($node));
            } catch (Failure $failure) {
                $causes[] = $failure->getMessage();
                if ($failure->mayHaveCounted) {
                    $withoutShare = [];
                    break;
                }
                if ($wouldPass && $failure->status === 503) {
                    $withoutShare[] = $node;
                }
                continue;
            }
            if ($response->status === 200) {
                $this->log->decided();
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
        $cause = implode('; ', array_unique($causes)) ?: 'no node responds';
        return $this->provisionalResponse($withoutShare, $path, $body)
            ?? throw new UnavailableException("spillgate is unavailable: $cause");
    }

    /**
     * Repeats a check at nodes that have not taken it. Returns null unless one decides.
     *
     * @param list<Node> $nodes
     */
    private function provisionalResponse(array $nodes, string $path, #[\SensitiveParameter] string $body): ?Response
    {
        foreach ($nodes as $node) {
            try {
                $response = $node->post("$path?gateway", $body, hasSuccessor: false);
                if ($response->status === 200) {
                    $this->log->decided();
                    return $response;
                }
            } catch (Failure $failure) {
                if ($failure->mayHaveCounted) {
                    break;
                }
            }
        }
        return null;
    }

    /**
     * Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does.
     * Suspected nodes come before them, and are never left out, because a suspicion can be false.
     * For the same reason, they give way only to a node that responds.
     */
    private function candidates(): \Generator
    {
        $suspected = [];
        $down = [];
        foreach ($this->nodes as $node) {
            if ($this->hasSuccessor($node)) {
                $node->probeIfUnknown();
                $node->leaveIfClosing();
            }

            $state = $node->probedState();
            $isSuspected = $state === Node::UP && $this->hasSuccessor($node) && $node->isSuspected();
            if ($isSuspected || ($state === Node::UP && $suspected && !$node->canTakeOver())) {
                $suspected[] = $node;
            } elseif ($state === Node::UP) {
                yield $node;
            } elseif ($state !== Node::SILENT) {
                $down[] = $node;
            }
        }
        yield from [...$suspected, ...$down];
    }

    private function hasSuccessor(Node $node): bool
    {
        return $node !== $this->nodes[count($this->nodes) - 1];
    }
}
