# frozen_string_literal: true

require "rack"
require_relative "helper"

class MiddlewareTest < Minitest::Test
  include Helper

  def test_nil_counts_as_the_empty_key
    node = started

    application(client_of(node), "api", nil).get("/")

    assert_equal 1, node.used("")
  end

  def test_a_denial_of_head_has_no_body
    app = application(client_of(unstarted, unavailable: :deny), "api", "ann")

    assert_equal [429, ""], app.head("/").then { [_1.status, _1.body] }
  end

  def test_an_inner_header_stays_whatever_its_spelling
    inner = ->(_env) { [200, { "RateLimit" => "inner" }.freeze, []] }
    middleware = Spillgate::Middleware.new(inner, "api", ->(_request) { "ann" }, client: client_of(started))

    _, headers, = middleware.call(Rack::MockRequest.env_for("/"))

    assert_equal [%w[RateLimit ratelimit-policy], "inner"], [headers.keys, headers["RateLimit"]]
  end

  def test_a_request_waits_for_its_turn_under_a_leaky_bucket
    app = application(client_of(started), "paced", "ann")
    begun = Helper.now

    assert_equal [200] * 3, Array.new(3) { app.get("/").status }
    assert_operator Helper.now - begun, :>=, 0.39
  end

  private

  def application(client, limit, key)
    stack = Rack::Builder.app do
      use Rack::Lint
      use Spillgate::Middleware, limit, ->(_request) { key }, client: client
      run ->(_env) { [200, {}, []] }
    end
    Rack::MockRequest.new(stack)
  end
end
