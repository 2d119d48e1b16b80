# frozen_string_literal: true

require "rack"
require_relative "../spillgate"

module Spillgate
  # A Rack middleware that counts each request under a limit.
  class Middleware
    # `key_of` gets a Rack::Request, and returns its key or SKIP.
    def initialize(app, limit, key_of, client: Spillgate.client)
      @app = app
      @limit = limit
      @key_of = key_of
      @client = client
    end

    def call(env)
      request = Rack::Request.new(env)
      key = @key_of.call(request)
      return @app.call(env) if SKIP.equal?(key)

      decision = @client.check(@limit, key)
      return denial(request, decision) unless decision.allowed?

      sleep(decision.delay_ms / 1000.0) if decision.delay_ms.positive?

      status, headers, body = @app.call(env)
      [status, add_missing(headers, decision.headers), body]
    end

    private

    def denial(request, decision)
      [429, { "content-type" => "text/plain", **decision.headers }, request.head? ? [] : ["Too Many Requests\n"]]
    end

    # The headers of an inner limit stay. Under Rack 2, their names may have capitals.
    def add_missing(headers, own)
      headers.merge(own.except(*headers.keys.map(&:downcase)))
    end
  end
end
