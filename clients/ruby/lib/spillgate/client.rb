# frozen_string_literal: true

require "json"
require_relative "addresses"
require_relative "errors"
require_relative "failover"
require_relative "node"
require_relative "outage_log"
require_relative "requests"
require_relative "results"

module Spillgate
  # Asks the nodes of spillgate. Share one between threads, so that it can reuse its connections. It survives a fork.
  #
  # A limit is the name of a configured limit, or a definition like `{ name: "exports", rate: "100/h" }`.
  class Client
    POLICIES = %i[allow deny error].freeze
    MODES = %i[each all].freeze
    HEADERS = %w[ratelimit ratelimit-policy retry-after].freeze
    CHECKS = %w[/v1/check /v1/checks /v1/count].freeze
    private_constant :POLICIES, :MODES, :HEADERS, :CHECKS

    # Checks the options, and does not connect yet. The timeout is in seconds.
    def initialize(urls: nil, token: nil, timeout: 1, prefix: nil, tls: nil, unavailable: :allow, logger: nil)
      raise ArgumentError, "unavailable must be :allow, :deny or :error" unless POLICIES.include?(unavailable)
      unless timeout.is_a?(Numeric) && timeout.finite? && timeout >= 0.001
        raise ArgumentError, "the timeout must be a number of seconds, at least 0.001"
      end

      @policy = unavailable
      @requests = Requests.new(prefix)
      @log = OutageLog.new(logger, unavailable)

      nodes = Addresses.endpoints(urls, token, tls).map { |endpoint| Node.new(endpoint, timeout.to_f, @log) }
      @failover = Failover.new(nodes, @log)
    end

    # Takes the cost from the key, if the key has enough tokens.
    def check(limit, key, cost: nil, plan: nil, priority: nil)
      decide("/v1/check", @requests.body(limit:, key:, cost:, plan:, priority:))
    rescue Unavailable => e
      by_policy(e)
    end

    # Decides several checks, like `[{ limit: "api", key: "ann", cost: 2 }]`. The mode `:all` allows all or none.
    def checks(checks, mode: :each)
      raise ArgumentError, "the mode must be :each or :all" unless MODES.include?(mode)

      bodies = checks.map { |check| @requests.body(**check) }
      fields = post("/v1/checks", { mode:, checks: bodies }).fields_with(:allowed, :results)
      Decisions.new(allowed: fields[:allowed], results: fields[:results].map { |result| decision(result) })
    rescue Unavailable => e
      result = by_policy(e)
      Decisions.new(allowed: result.allowed, results: bodies.map { result.dup })
    end

    # Decides like a check, but also takes the cost of a denied request. The decision's `used` is the key's count.
    def count(limit, key, cost: 1, plan: nil)
      decide("/v1/count", @requests.body(limit:, key:, cost:, plan:))
    rescue Unavailable => e
      by_policy(e)
    end

    # Takes the cost from the key, even if that overdraws the key.
    def charge(limit, key, cost: 1, plan: nil)
      decide("/v1/charge", @requests.body(limit:, key:, cost:, plan:))
    end

    # Gives the cost back to the key.
    def refund(limit, key, cost: 1, plan: nil)
      give_back("/v1/refund", @requests.body(limit:, key:, cost:, plan:))
    end

    # Gives the key all its tokens back, and lifts its ban.
    def reset(limit, key)
      give_back("/v1/reset", @requests.body(limit:, key:))
    end

    private

    def post(path, body) = @failover.post(path, JSON.generate(body), would_pass: @policy == :allow && CHECKS.include?(path))

    def decide(path, body)
      response = post(path, body)
      decision(response.fields_with(:allowed), response.headers.slice(*HEADERS))
    end

    def give_back(path, body)
      fields = post(path, body).fields_with(:refunded)
      Refund.new(**fields.slice(*Refund.members))
    end

    def decision(fields, headers = {})
      Decision.new(delay_ms: 0, dry_run: false, **fields.slice(*Decision.members), headers:)
    end

    def by_policy(error)
      @log.undecided(error.message.delete_prefix("spillgate is unavailable: "))
      raise error if @policy == :error

      decision({ allowed: @policy == :allow, reason: "unavailable" })
    end
  end
end
