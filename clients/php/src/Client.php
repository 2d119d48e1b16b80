<?php

declare(strict_types=1);

namespace Spillgate;

use Psr\Log\LoggerInterface;
use Spillgate\Internal\{Addresses, Failover, Memory, Node, OutageLog, Response};

/**
 * Asks the nodes of spillgate. A limit is the name of a configured limit, or a definition like
 * `['name' => 'exports', 'rate' => '100/h']`. Each call can throw a RejectedException.
 *
 * A key may be a visitor's credential, so stack traces leave it out.
 */
final class Client
{
    private const LONGEST_KEY = 1024;
    private const LONGEST_PREFIX = 128;

    private readonly string $prefix;
    private readonly OutageLog $log;
    private readonly Failover $nodes;

    /**
     * Checks the options. It does not connect yet.
     *
     * @param string|list<string>|null $url The nodes in order of preference. The default comes from the environment.
     * @param float $timeout The seconds to wait for one node. A healthy node can hold a check for 900 ms.
     * @param ?array<string, mixed> $tls PHP's SSL context options, like `cafile`.
     * @param ?LoggerInterface $logger The default is `error_log`.
     */
    public function __construct(
        #[\SensitiveParameter] string|array|null $url = null,
        #[\SensitiveParameter] ?string $token = null,
        float $timeout = 1.0,
        string $prefix = '',
        #[\SensitiveParameter] ?array $tls = null,
        private readonly Policy $unavailable = Policy::Allow,
        ?LoggerInterface $logger = null,
    ) {
        if (!is_finite($timeout) || $timeout < 0.001) {
            throw new \InvalidArgumentException('spillgate: the timeout must be at least 0.001 seconds');
        }

        $endpoints = Addresses::endpoints($url, $token, $tls);
        $memory = new Memory([array_column($endpoints, 'name'), $tls, $timeout, $unavailable->value]);
        $this->log = new OutageLog($memory, $logger, $unavailable);
        $nodes = array_map(fn ($endpoint) => new Node($endpoint, $timeout, $memory, $this->log), $endpoints);
        $this->nodes = new Failover($nodes, $this->log);

        $isValidPrefix = strlen($prefix) <= self::LONGEST_PREFIX && preg_match('//u', $prefix);
        $this->prefix = $isValidPrefix ? $prefix : hash('sha256', $prefix);
    }

    /** Takes the cost from the key, if it has enough tokens. If no node decides, the policy for outages does. */
    public function check(
        string|array $limit,
        #[\SensitiveParameter] string|int $key,
        int $cost = 1,
        ?string $plan = null,
        ?string $priority = null,
    ): Decision {
        try {
            $response = $this->decide('/v1/check', $this->body($limit, $key, $cost, $plan, $priority));
        } catch (UnavailableException $outage) {
            return $this->decideByPolicy($outage);
        }
        return Decision::fromJson($response->jsonWith('remaining'), $response->rateLimitHeaders());
    }

    /**
     * Decides several checks in one call. If no node decides, the policy for outages does.
     *
     * @param 'each'|'all' $mode Under `all`, either all checks are allowed or none is.
     * @param list<array<string, mixed>> $checks Each has the arguments of `check` by their names.
     */
    public function checks(string $mode, #[\SensitiveParameter] array $checks): Decisions
    {
        $bodies = array_map(fn (#[\SensitiveParameter] array $check) => $this->body(...$check), array_values($checks));
        try {
            $json = $this->decide('/v1/checks', ['mode' => $mode, 'checks' => $bodies])->jsonWith('results');
        } catch (UnavailableException $outage) {
            $decision = $this->decideByPolicy($outage);
            return new Decisions($decision->allowed, array_fill(0, count($checks), $decision));
        }
        return new Decisions($json['allowed'], array_map(Decision::fromJson(...), $json['results']));
    }

    /** Takes the cost from the key, even if that overdraws it. An outage throws an UnavailableException. */
    public function charge(
        string|array $limit,
        #[\SensitiveParameter] string|int $key,
        int $cost = 1,
        ?string $plan = null,
    ): Decision {
        $response = $this->nodes->post('/v1/charge', $this->body($limit, $key, $cost, $plan));
        return Decision::fromJson($response->jsonWith('remaining'));
    }

    /** Gives the cost back to the key. An outage throws an UnavailableException. */
    public function refund(
        string|array $limit,
        #[\SensitiveParameter] string|int $key,
        int $cost = 1,
        ?string $plan = null,
    ): Refunded {
        return $this->giveBack('/v1/refund', $this->body($limit, $key, $cost, $plan));
    }

    /** Gives the key all its tokens back, and lifts its ban. An outage throws an UnavailableException. */
    public function reset(string|array $limit, #[\SensitiveParameter] string|int $key): Refunded
    {
        return $this->giveBack('/v1/reset', $this->body($limit, $key));
    }

    private function decide(string $path, #[\SensitiveParameter] array $body): Response
    {
        return $this->nodes->post($path, $body, wouldPass: $this->unavailable === Policy::Allow);
    }

    private function giveBack(string $path, #[\SensitiveParameter] array $body): Refunded
    {
        $json = $this->nodes->post($path, $body)->jsonWith('refunded');
        return new Refunded($json['refunded'], $json['capacity'], $json['remaining']);
    }

    private function decideByPolicy(UnavailableException $outage): Decision
    {
        $this->log->undecided(str_replace('spillgate is unavailable: ', '', $outage->getMessage()));
        if ($this->unavailable === Policy::Fail) {
            throw $outage;
        }
        return new Decision($this->unavailable === Policy::Allow, 'unavailable');
    }

    private function body(
        string|array $limit,
        #[\SensitiveParameter] string|int $key,
        ?int $cost = null,
        ?string $plan = null,
        ?string $priority = null,
    ): array {
        $key = (string) $key;
        $isValidKey = $key !== '' && strlen($this->prefix . $key) <= self::LONGEST_KEY && preg_match('//u', $key);
        $key = $this->prefix . ($isValidKey ? $key : hash('sha256', $key));

        return array_filter(compact('limit', 'key', 'cost', 'plan', 'priority'), fn ($value) => $value !== null);
    }
}
