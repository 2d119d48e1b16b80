# frozen_string_literal: true

require "minitest/mock"
require_relative "helper"

class FailoverTest < Minitest::Test
  include Helper

  def test_the_log_has_each_node_that_is_left_and_each_return
    first = unstarted
    second = unstarted
    client = client_of(first, second, started)

    assert_equal 3, allowed(client, "ann", 20)
    await_return(client, first.start)
    allowed(client, "bob", 1)

    assert_equal 1, first.used("bob")
    assert_equal([1, 1], [first, second].map { |node| logged("spillgate is unavailable at #{node.url}: Connection refused") })
    assert_equal 3, logged("\n")
  end

  def test_a_hang_costs_only_the_requests_under_way
    first = started
    second = started
    client = client_of(first, second, timeout: 1)

    first.hang
    assert_equal "unavailable", client.check("api", "late").reason
    assert_equal 0, second.used("late")
    assert_equal 3, Array.new(8) { Thread.new { allowed(client, "ann", 5) } }.sum(&:value)

    first.resume
    await_return(client, first)
    assert_equal 0, first.used("ann")
  end

  def test_one_slow_check_does_not_switch_other_keys_off
    url = serve { |socket, head| head.include?("/v1/checks") ? sleep : socket.write("HTTP/1.1 200 OK\r\n\r\n#{GRANT}") }

    # On a busy machine, /readyz can miss its short timeout.
    wait_until("a client stays with the node") do
      client = client_of(url, timeout: 0.25)
      assert_equal "unavailable", client.checks([{ limit: "api", key: "slow" }]).results.first.reason
      client.check("api", "ann").remaining == 7
    end
  end

  def test_a_request_that_may_have_counted_is_not_sent_again
    second = started

    ["", "HTTP/1.1 503 Busy\r\n\r\n{\"detail\":\"busy\"}"].each do |response|
      requests = Queue.new
      first = serve { |socket, head| requests.push(head) && socket.write(response) }

      assert_raises(Spillgate::Unavailable) { client_of(first, second).charge("api", "ann") }
      assert_equal [1, 0], [requests.size, second.used("ann")]
    end
  end

  def test_the_only_node_counts_again_as_soon_as_it_is_back
    node = unstarted
    client = client_of(node)
    assert_equal 5, allowed(client, "ann", 5)

    node.start

    assert_equal 3, allowed(client, "ann", 5)
  end

  def test_a_child_does_not_wait_for_the_probe_of_its_parent
    probes = Queue.new
    url = serve do |socket, head|
      next unless head.start_with?("GET /readyz")

      probes.push(head)
      probes.size == 1 ? sleep : socket.write("HTTP/1.1 200 OK\r\n\r\n")
    end
    client = client_of(url)
    wait_until("a probe is under way") { allowed(client, "ann", 1) && probes.size == 1 }

    assert_in_child do
      wait_until("the child returns") { allowed(client, "ann", 1) && logged("is back at") == 1 }
      true
    end
  end

  def test_the_policy_decides_checks_and_counts_during_an_outage
    batch = [{ limit: "api", key: "ann" }]

    { allow: true, deny: false }.each do |unavailable, expected|
      client = client_of(unstarted, unavailable:)
      results = [client.check("api", "ann"), client.count("api", "ann"), client.checks(batch), *client.checks(batch).results]

      assert_equal [expected] * 4, results.map(&:allowed?)
      %i[charge refund reset].each { |call| assert_raises(Spillgate::Unavailable) { client.public_send(call, "api", "ann") } }
    end

    failing = client_of(unstarted, unavailable: :error)
    assert_raises(Spillgate::Unavailable) { failing.check("api", "ann") }
    assert_raises(Spillgate::Unavailable) { failing.checks(batch) }
    assert_equal [1, 1], [logged("requests that were denied, "), logged("requests that failed, ")]
  end

  def test_the_log_counts_the_requests_that_pass_uncounted
    node = unstarted
    client = client_of(node)

    allowed(client, "ann", 50)
    assert_equal 2, logged("\n")
    await_return(client, node.start)

    assert_equal %w[1 49], uncounted(@log.string)
  end

  def test_the_count_comes_out_after_a_minute_without_a_further_request
    first = unstarted
    second = unstarted
    client = client_of(first, second)
    allowed(client, "ann", 1)

    clock = Process.method(:clock_gettime)
    Process.stub(:clock_gettime, ->(id) { clock.call(id) + 58 }) do
      allowed(client, "ann", 44)
      wait_until("the log has all requests") { uncounted(@log.string).sum(&:to_i) == 45 }
    end

    assert_match(/: \d+ \(#{first.url}: Connection refused.*; #{second.url}: Connection refused.*\)$/, @log.string.lines.last)
  end

  def test_each_process_reports_its_own_count_when_it_ends
    output = run_ruby(<<~RUBY)
      client = Spillgate::Client.new(urls: "#{unstarted.url}")
      45.times { client.check("api", "ann") }
      Process.wait(fork { 7.times { client.check("api", "ann") } })
      Process.wait(fork {})
    RUBY

    assert_equal %w[1 7 44], uncounted(output)
  end

  def test_a_later_node_that_rejects_the_token_is_skipped
    stale = started(token: "not-#{TOKEN}")
    last = started(token: TOKEN)
    client = client_of(unstarted, stale, last, token: TOKEN)

    assert_equal 3, allowed(client, "ann", 20)
    assert_equal 1, logged("rejected the request at #{stale.url}")

    last.kill
    3.times { assert_raises_with(Spillgate::Rejected, "#{stale.url}: status 401") { client.check("api", "ann") } }
  end

  def test_a_first_node_that_rejects_the_token_fails_the_call
    client = client_of(started(token: "not-#{TOKEN}"), started(token: TOKEN), token: TOKEN)

    assert_raises_with(Spillgate::Rejected, "status 401") { client.check("api", "ann") }
  end

  private

  def uncounted(log) = log.scan(/requests that passed uncounted, because spillgate did not decide them: (\d+) \(/).flatten
end
