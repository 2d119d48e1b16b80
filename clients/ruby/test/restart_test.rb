# frozen_string_literal: true

require_relative "helper"

class RestartTest < Minitest::Test
  include Helper

  def test_a_node_without_a_share_decides_the_checks_that_would_pass
    client = client_of(unstarted.start_without_share, unstarted)

    # a node without stored records gives each key the largest plan
    assert_equal 30, allowed(client, "ann", 35)
    refute_predicate client.checks([{ limit: "api", key: "ann" }]), :allowed?
    refute_predicate client.count("api", "ann"), :allowed?
    assert_equal "unavailable", client.check("unknown", "ann").reason
    assert_raises(Spillgate::Unavailable) { client.charge("api", "bob") }
  end

  def test_a_provisional_decision_is_the_last_resort
    first = unstarted.start_without_share
    second = started

    allowed(client_of(first, second), "ann", 2)

    assert_equal 2, second.used("ann")
    assert_equal 0, allowed(client_of(first, unavailable: :deny), "ann", 1)
  end

  def test_only_an_untaken_check_is_repeated_and_a_rejection_then_is_an_outage
    { '{"taken":false}' => 1, "{}" => 0 }.each do |problem, expected|
      repeats = Queue.new
      url = serve do |socket, head|
        repeats.push(head) if head.include?("?gateway")
        socket.write("HTTP/1.1 #{repeats.empty? ? 503 : 404} Error\r\n\r\n#{problem}")
      end

      assert_equal "unavailable", client_of(url).check("api", "ann").reason
      assert_equal expected, repeats.size
    end
  end

  def test_a_client_leaves_a_drained_node_only_for_another
    first = started
    second = started
    client = client_of(first, second)

    first.ask("POST", "/v1/drain")
    allowed(client, "ann", 3)
    assert_equal [1, 2], [first.used("ann"), second.used("ann")]

    second.kill
    assert_equal 3, allowed(client, "eve", 5)

    first.ask("DELETE", "/v1/drain")
    await_return(client, first)
  end

  def test_a_call_does_not_wait_for_a_node_that_has_closed_its_connection
    first = started
    second = started
    client = client_of(first, second)
    allowed(client, "ann", 1)

    # as between two processes, the port takes connections, and nobody reads them
    first.kill
    TCPServer.open("127.0.0.1", first.port) { allowed(client, "bob", 1) }

    assert_equal 1, second.used("bob")
    await_return(client, first.start)
  end
end
