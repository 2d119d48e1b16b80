# frozen_string_literal: true

require_relative "helper"

class HangsTest < Minitest::Test
  include Helper

  # No call of these tests reaches this timeout.
  ENDLESS = 10 * PATIENT

  def test_new_calls_leave_a_hung_node_while_others_still_wait
    first = started
    second = started
    client = client_of(first, second, timeout: ENDLESS)

    first.hang
    calls = calls_until(client, "the second node gets a call") { second.used("ann").positive? }
    first.resume

    refute_includes calls.map { |call| call.value.reason }, "unavailable"
    wait_until("the client returns") { allowed(client, "bob", 1) && first.used("bob").positive? }
  end

  def test_new_calls_leave_an_address_that_does_not_connect
    second = started
    client = client_of(full_listener, second, timeout: ENDLESS)

    calls_until(client, "the second node gets a call") { second.used("ann").positive? }
  end

  def test_a_child_notices_a_hang_although_its_parent_was_probing
    probes = Queue.new
    first = serve { |_socket, head| (head.start_with?("GET /readyz") ? probes.push(head) : true) && sleep }
    second = started
    client = client_of(first, second, timeout: ENDLESS)
    calls_until(client, "a probe is under way") { !probes.empty? }

    assert_in_child do
      calls_until(client, "the second node gets a call", key: "bob") { second.used("bob").positive? }
      true
    end
  end

  def test_a_node_that_holds_a_check_keeps_its_calls
    requests = Queue.new
    first = serve do |socket, head|
      requests.push(head[/\S+ \S+/])
      head.include?("/v1/checks") ? sleep : socket.write("HTTP/1.1 200 OK\r\n\r\n#{GRANT}")
    end
    client = client_of(first, started, timeout: ENDLESS)
    in_thread { client.checks([{ limit: "api", key: "held" }]) }

    # On a busy machine, /readyz can be late.
    wait_until("the node is probed, and then gets a call") do
      requests.clear
      wait_until("two probes") { requests.size >= 2 }
      client.check("api", "ann").remaining == 7
    end
  end

  def test_a_pause_of_the_last_live_node_costs_no_request
    node = started
    client = client_of(node, unstarted, timeout: ENDLESS)

    node.hang
    calls = calls_until(client, "the dead node gets a call") { logged("is unavailable at") == 1 }
    calls += Array.new(5) { in_thread { client.check("api", "ann") } }
    node.resume

    assert_equal(3, calls.count { |call| call.value.allowed? })
  end

  def test_a_suspected_node_gives_way_to_no_address_that_hangs_or_has_only_a_proxy
    [nil, "HTTP/1.1 502 Bad Gateway\r\n\r\n"].each do |response|
      node = started
      methods = []
      second = serve { |socket, head| methods.push(head[/\w+/]) && (response ? socket.write(response) : sleep) }
      client = client_of(node, second, timeout: ENDLESS)

      node.hang
      calls = calls_until(client, "the second address is asked") { methods.any? }
      node.resume

      refute_includes methods, "POST"
      refute_includes calls.map { |call| call.value.reason }, "unavailable"
    end
  end

  def test_a_slow_node_is_not_left_for_being_not_ready
    not_ready = "HTTP/1.1 503 Unavailable\r\ncontent-type: application/problem+json\r\n\r\n{}"
    url = serve { |socket, head| head.start_with?("GET") ? socket.write(not_ready) : sleep }

    # On a busy machine, /readyz can miss its short timeout.
    wait_until("a client stays with the node") do
      @log = StringIO.new
      client_of(url, timeout: 0.2).check("api", "slow")
      logged("is unavailable at").zero?
    end
  end

  def test_a_slow_address_is_left_if_only_its_proxy_responds
    url = serve { |socket, head| head.start_with?("GET") ? socket.write("HTTP/1.1 503 Unavailable\r\n\r\n") : sleep }

    client_of(url, timeout: 0.2).check("api", "slow")

    assert_equal 1, logged("is unavailable at")
  end

  def test_a_probe_waits_for_a_hung_node_as_soon_as_it_is_left
    node = started.await_readiness
    client = client_of(node, timeout: 3)

    node.hang
    client.check("api", "ann")
    node.resume

    wait_until("the client returns without a further call") { logged("is back at") == 1 }
  end

  def test_no_pause_follows_a_probe_that_has_timed_out
    node = started.await_readiness
    client = client_of(node, timeout: 1.1)
    earlier_threads = Thread.list

    node.hang
    client.check("api", "ann")
    (Thread.list - earlier_threads).each(&:join)
    node.resume
    client.check("api", "ann")

    wait_until("that call's probe finds the node") { logged("is back at") == 1 }
  end

  def test_a_pause_of_the_only_node_costs_no_request
    node = started
    client = client_of(node, timeout: ENDLESS)
    resume_at = Helper.now + 0.6

    node.hang
    calls = calls_until(client, "the pause is over") { Helper.now > resume_at }
    calls += Array.new(5) { in_thread { client.check("api", "ann") } }
    node.resume

    assert_equal [3, ""], [calls.count { |call| call.value.allowed? }, @log.string]
  end

  def test_a_response_that_waits_in_the_socket_is_no_timeout
    node = started
    client = client_of(node, timeout: 0.1)
    wait_until("a connection is open") { client.check("api", "bob").remaining }

    # The response arrives after the wait has ended, but before the thread has Ruby's global lock again.
    late_lock = TracePoint.new(:c_return) do |event|
      next unless event.method_id == :wait_readable

      node.resume
      event.self.wait_readable(PATIENT)
    end
    node.hang

    assert_equal 2, late_lock.enable(target_thread: Thread.current) { client.check("api", "ann") }.remaining
  end

  def test_time_in_which_the_process_is_stopped_does_not_count
    arrived = Queue.new
    released = Queue.new
    url = serve { |socket| arrived.push(true) && released.pop && socket.write("HTTP/1.1 200 OK\r\n\r\n#{GRANT}") }
    script = "print Spillgate::Client.new(urls: '#{url}', timeout: 3).check('api', 'ann').remaining"

    IO.popen([RbConfig.ruby, "-rspillgate", "-e", script]) do |child|
      wait_until("the check arrives") { !arrived.empty? }
      Process.kill(:STOP, child.pid)
      sleep 3.1 # the whole timeout
      Process.kill(:CONT, child.pid)
      sleep 0.3 # the node holds the check for a little longer
      released.push(true)

      assert_equal "7", child.read
    end
  end

  def test_busy_threads_do_not_switch_the_limit_off
    client = client_of(started, timeout: 1)
    4.times { in_thread { loop { nil } } }

    assert_equal 3, Array.new(6) { in_thread { allowed(client, "ann", 1) } }.sum(&:value)
  end

  private

  def in_thread(&) = Thread.new(&).tap { |thread| @cleanups << -> { thread.kill.join } }

  # Begins checks until the block returns true, and returns their threads.
  def calls_until(client, what, key: "ann")
    calls = []
    wait_until(what) do
      calls << in_thread { client.check("api", key) }
      sleep 0.05
      yield
    end
    calls
  end

  # Returns an address that ignores new connections, like a machine that is gone.
  def full_listener
    server = TCPServer.new("127.0.0.1", 0)
    server.listen(0)
    waiting = TCPSocket.new("127.0.0.1", server.addr[1])
    @cleanups << -> { [waiting, server].each(&:close) }
    "http://127.0.0.1:#{server.addr[1]}"
  end
end
