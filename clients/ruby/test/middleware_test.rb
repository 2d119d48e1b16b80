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

  def test_the_application_can_write_a_denial
    on_denial = lambda do |request, decision|
      [403, { "content-type" => "application/json", "retry-after" => "5" }, [JSON.generate([request.path, decision.reason])]]
    end
    app = application(client_of(started), "api", "ann", on_denial:)

    *granted, denied = Array.new(4) { app.get("/shop") }

    assert_equal [200] * 3, granted.map(&:status)
    assert_equal [403, '["/shop","over_limit"]', "5"], [denied.status, denied.body, denied["retry-after"]]
    assert_includes denied["ratelimit"], '"api";a=0'
  end

  # In a process of its own, because the check of the signatures would raise first.
  def test_a_denial_that_is_no_function_fails_the_start
    assert_includes run_ruby("Spillgate::Middleware.new(nil, 'api', nil, on_denial: [429, {}, []])"), "on_denial must respond"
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

  def application(client, limit, key, **options)
    stack = Rack::Builder.app do
      use Rack::Lint
      use Spillgate::Middleware, limit, ->(_request) { key }, client: client, **options
      run ->(_env) { [200, {}, []] }
    end
    Rack::MockRequest.new(stack)
  end
end
