# frozen_string_literal: true

require "rack"
require_relative "../spillgate"

module Spillgate
  # A Rack middleware that counts each request under a limit.
  class Middleware
    # `key_of` gets a Rack::Request, and returns its key or SKIP.
    # `on_denial` gets the request and its decision, and returns a response of Rack.
    def initialize(app, limit, key_of, client: Spillgate.client, on_denial: nil)
      raise ArgumentError, "on_denial must respond to call" unless on_denial.nil? || on_denial.respond_to?(:call)

      @app = app
      @limit = limit
      @key_of = key_of
      @client = client
      @on_denial = on_denial || method(:too_many_requests)
    end

    def call(env)
      request = Rack::Request.new(env)
      key = @key_of.call(request)
      return @app.call(env) if SKIP.equal?(key)

      decision = @client.check(@limit, key)
      status, headers, body = decision.allowed? ? pass(env, decision) : @on_denial.call(request, decision)
      [status, add_missing(headers, decision.headers), body]
    end

    private

    def pass(env, decision)
      sleep(decision.delay_ms / 1000.0) if decision.delay_ms.positive?
      @app.call(env)
    end

    def too_many_requests(request, _decision)
      [429, { "content-type" => "text/plain" }, request.head? ? [] : ["Too Many Requests\n"]]
    end

    # The headers of an inner limit stay. Under Rack 2, their names may have capitals.
    def add_missing(headers, own)
      headers.merge(own.except(*headers.keys.map(&:downcase)))
    end
  end
end
