# frozen_string_literal: true

require_relative "helper"

class CallsTest < Minitest::Test
  include Helper

  def test_a_check_has_a_cost_and_a_plan
    client = client_of(started)

    granted, denied = Array.new(2) { client.check("api", "ann", cost: 20, plan: "gold") }

    assert_equal [true, 30, 10, false], [granted.allowed?, granted.capacity, granted.remaining, granted.dry_run]
    assert_equal [false, "over_limit"], [denied.allowed?, denied.reason]
    assert_equal denied.retry_after_ms.fdiv(1000).ceil.to_s, denied.headers["retry-after"]
    assert_empty @log.string
  end

  def test_a_denied_batch_of_mode_all_takes_nothing
    node = started
    client = client_of(node)
    checks = [{ limit: "api", key: "ann" }, { limit: "api", key: "bob", cost: 3 }]
    allowed(client, "bob", 1)

    refute_predicate client.checks(checks, mode: :all), :allowed?
    assert_equal 0, node.used("ann")
    assert_equal [true, false], client.checks(checks).results.map(&:allowed?)
  end

  def test_a_large_batch_arrives_whole
    checks = Array.new(1000) { |number| { limit: "api", key: "#{"é" * 200}#{number}" } }

    assert_equal [2] * 1000, client_of(started).checks(checks).results.map(&:remaining)
  end

  def test_all_calls_take_a_definition
    client = client_of(started)
    limit = { name: "own", rate: "5/365d", burst: 7, accuracy: :bounded, max_overshoot: 0.1, ban: { after: 10, for: "1h" } }

    assert_equal 3, client.check(limit, "ann", cost: 4, priority: :normal).remaining
    assert_equal(-1, client.charge(limit, "ann", cost: 4).remaining)
    assert_equal({ refunded: 4, capacity: 7, remaining: 3 }, client.refund(limit, "ann", cost: 4).to_h)
    assert_equal 7, client.reset(limit, "ann").remaining
  end

  def test_a_count_takes_the_cost_of_a_denied_request
    client = client_of(started)

    counts = Array.new(2) { client.count("api", "ann", cost: 2) }

    assert_equal [[true, false], [2, 4]], [counts.map(&:allowed?), counts.map(&:used)]
  end

  def test_a_hash_replaces_keys_and_prefixes_that_the_node_would_reject
    node = started
    long = "x" * 1020

    [
      ["shop:", "ann", "shop:ann"],
      ["shop:", long, "shop:#{sha256(long)}"],
      ["é:".b, "zoë".b, "é:zoë"],
      [nil, long, long],
      [nil, 42, "42"],
      [nil, nil, sha256("")],
      [nil, "\xff", sha256("\xff")],
      [long, "ann", "#{sha256(long)}ann"]
    ].each do |prefix, key, counted|
      allowed(client_of(node, prefix:), key, 1)
      assert_equal 1, node.used(counted), counted
    end
  end

  def test_a_rejection_is_no_outage
    assert_raises_with(Spillgate::Rejected, 'unknown limit "apj"') { client_of(started).check("apj", "ann") }
  end

  def test_unknown_fields_raise_also_during_an_outage
    client = client_of(unstarted)

    assert_raises_with(ArgumentError, "brust") { client.check({ name: "own", rate: "1/s", brust: 2 }, "ann") }
    assert_raises_with(ArgumentError, "costs") { client.checks([{ limit: "api", key: "ann", costs: 2 }]) }
  end

  private

  def sha256(text) = Digest::SHA256.hexdigest(text)
end
