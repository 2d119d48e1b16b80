<?php

declare(strict_types=1);

namespace Spillgate\Internal;

/** A request without a response, or with a status of 500 or more. */
final class Failure extends \Exception
{
    /**
     * @param bool $mayHaveCounted False if the request can go to another node.
     * @param bool $isFromNode Whether the node itself has responded, and not a proxy.
     * @param ?int $status Null without a response.
     */
    public function __construct(
        string $cause,
        public readonly bool $mayHaveCounted,
        public readonly bool $timedOut = false,
        public readonly bool $isFromNode = false,
        public readonly ?int $status = null,
    ) {
        parent::__construct($cause);
    }
}
