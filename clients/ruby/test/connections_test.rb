# frozen_string_literal: true

require "minitest/mock"
require "timeout"
require_relative "helper"

class ConnectionsTest < Minitest::Test
  include Helper

  def test_a_proxy_may_frame_the_body_in_any_way
    chunks = "3\r\n#{GRANT[0, 3]}\r\n#{(GRANT.size - 3).to_s(16)};x\r\n#{GRANT[3..]}\r\n0\r\n\r\n"
    endings = ["Content-Length: #{GRANT.size}\r\n\r\n#{GRANT}", "Transfer-Encoding: chunked\r\n\r\n#{chunks}", "\r\n#{GRANT}"]

    endings.each do |rest|
      url = serve { |socket| "HTTP/1.1 200 OK\r\n#{rest}".each_char { |char| socket.write(char) && Thread.pass } }
      assert_equal 7, client_of(url).check("api", "ann").remaining
    end
  end

  def test_the_response_of_another_server_is_no_decision
    ["<html>", "{}", "null", "", "\xff", '{"allowed":"no"}'].each do |body|
      client = client_of(serve_text("HTTP/1.1 200 OK\r\n\r\n#{body}"))
      assert_raises_with(Spillgate::Rejected, "is not spillgate's") { client.check("api", "ann") }
    end
  end

  def test_a_broken_response_is_an_outage
    heads = ["content-length: 99", "content-length: x", "content-length: -1", "transfer-encoding: chunked"]
    responses = heads.map { |head| "HTTP/1.1 200 OK\r\n#{head}\r\n\r\n#{GRANT}" }

    ["-ERR unknown command\r\n", "\xff\xfe\n", "HTTP/1.1 502 \xff\r\n\xff: \xff\r\n\r\n\xff", *responses].each do |text|
      assert_equal "unavailable", client_of(serve_text(text)).check("api", "ann").reason, text
    end
  end

  def test_the_timeout_bounds_a_response_that_drips
    url = serve { |socket| loop { socket.write("H") && sleep(0.02) } }

    assert_raises_with(Spillgate::Unavailable, "no response within 0.2 s") do
      Timeout.timeout(PATIENT) { client_of(url, timeout: 0.2).reset("api", "ann") }
    end
  end

  def test_a_connection_that_the_node_has_closed_costs_no_request
    node = started
    client = client_of(node)
    allowed(client, "ann", 1)

    node.kill
    node.start

    assert_equal 3, allowed(client, "ann", 4)
    assert_empty @log.string
  end

  def test_connections_that_a_firewall_has_forgotten_cost_one_request
    # On a busy machine, /readyz can miss its short timeout.
    wait_until("only one request passes") do
      client = client_with_forgotten_connections(3)
      Array.new(4) { client.check("api", "ann").remaining } == [nil, 7, 7, 7]
    end
  end

  def test_a_connection_that_was_idle_for_half_a_minute_is_not_used
    client = client_with_forgotten_connections(1)

    clock = Process.method(:clock_gettime)
    Process.stub(:clock_gettime, ->(id) { clock.call(id) + 30 }) { assert_equal 7, client.check("api", "ann").remaining }
  end

  def test_the_handshake_names_a_host_without_a_dot
    TCPServer.open("127.0.0.1", 0) do |server|
      call = Thread.new { client_of("https://localhost:#{server.addr[1]}").check("api", "ann") }
      socket = server.accept
      hello = socket.readpartial(16_384)
      socket.close
      call.join

      assert_includes hello, "localhost"
    end
  end

  def test_an_interrupted_call_leaves_no_response_for_the_next
    node = started
    client = client_of(node)
    allowed(client, "spent", 3)

    node.hang
    assert_raises(Timeout::Error) { Timeout.timeout(0.1) { client.check("api", "ann") } }
    node.resume

    assert_equal 0, allowed(client, "spent", 1)
  end

  def test_threads_get_their_own_decisions
    client = client_of(started)

    threads = Array.new(8) { |number| Thread.new { allowed(client, number, 20) } }

    assert_equal [3] * 8, threads.map(&:value)
  end

  def test_time_that_other_threads_take_does_not_make_a_node_seem_to_hang
    url = serve { |socket| sleep(0.01) && socket.write("HTTP/1.1 200 OK\r\ncontent-length: #{GRANT.size}\r\n\r\n#{GRANT}") }
    time = 0

    # On a busy machine, the server itself can miss the short wait.
    wait_until("a decision, although each step has lost the whole timeout") do
      Process.stub(:clock_gettime, ->(_clock) { time += PATIENT }) { client_of(url).check("api", "ann").remaining }
    end
  end

  def test_a_fork_leaves_the_parents_tls_connection_alone
    node, url, tls = secure_node
    client = client_of(url, tls:)
    allowed(client, "ann", 1)

    assert_in_child { allowed(client, "ann", 1) == 1 && GC.start.nil? }

    assert_equal [1, ""], [allowed(client, "ann", 4), @log.string]
    node.kill
    assert_equal "unavailable", client.check("api", "ann").reason
  end

  def test_a_certificate_must_be_trusted_and_name_the_host
    _, url, tls = secure_node

    assert_raises_with(Spillgate::Unavailable, "certificate verify failed") { client_of(url).reset("api", "ann") }
    assert_raises_with(Spillgate::Unavailable, "hostname mismatch") do
      client_of(url.sub("127.0.0.1", "localhost"), tls:).reset("api", "ann")
    end
  end

  def test_the_count_of_uncounted_requests_names_a_rejected_certificate
    _, url, = secure_node

    allowed(client_of(url), "ann", 1)

    assert_match(/did not decide them: 1 \(#{url}: .*certificate verify failed/, @log.string)
  end

  def test_a_handshake_that_hangs_costs_no_request
    node, url, = secure_node
    node.hang

    assert_equal 7, client_of(url, serve_text("HTTP/1.1 200 OK\r\n\r\n#{GRANT}"), timeout: 1).check("api", "ann").remaining
  end

  private

  # The server never responds again on the client's idle connections. New ones work.
  def client_with_forgotten_connections(count)
    arrived = Queue.new
    url = serve do |socket|
      is_forgotten = arrived.size < count
      arrived.push(true)
      wait_until("all connections are open") { arrived.size >= count }

      socket.write("HTTP/1.1 200 OK\r\n#{"connection: close\r\n" unless is_forgotten}")
      socket.write("content-length: #{GRANT.size}\r\n\r\n#{GRANT}")
      sleep if is_forgotten
    end

    client = client_of(url, timeout: 2)
    Array.new(count) { Thread.new { client.check("api", "ann") } }.each(&:join)
    client
  end

  # Returns a daemon with TLS, its address, and the option that trusts it.
  def secure_node
    node = unstarted
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem " \
              "-subj /CN=node -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    system(command, chdir: node.folder, err: File::NULL, exception: true)

    node.start(more: "tls = { cert = 'cert.pem', key = 'key.pem' }")
    [node, node.url.sub("http", "https"), { ca_file: "#{node.folder}/cert.pem" }]
  end
end
