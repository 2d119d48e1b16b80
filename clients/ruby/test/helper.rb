# frozen_string_literal: true

require "logger"
require "minitest/autorun"
require "spillgate"
require "stringio"
require_relative "daemon"

# Servers and clients that end with their test.
module Helper
  TOKEN = "the-access-token-of-these-tests-0123456789"
  # a timeout that no busy machine exceeds
  PATIENT = 20
  GRANT = '{"allowed":true,"remaining":7}'

  def self.now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

  def self.wait_until(what)
    deadline = now + PATIENT
    until yield
      raise "not within #{PATIENT} s: #{what}" if now > deadline

      sleep 0.01
    end
  end

  def setup
    @log = StringIO.new
    @cleanups = []
    use_environment(ENV.keys.grep(/\ASPILLGATE_/).to_h { |name| [name, nil] })
  end

  def teardown = @cleanups.reverse_each(&:call)

  def wait_until(...) = Helper.wait_until(...)

  def use_environment(variables)
    before = ENV.to_h
    @cleanups << -> { ENV.replace(before) }
    ENV.update(variables)
  end

  def unstarted = Daemon.new.tap { |daemon| @cleanups << -> { daemon.remove } }
  def started(**settings) = unstarted.start(**settings)

  # Takes daemons or their addresses.
  def client_of(*nodes, **options)
    urls = nodes.map { |node| node.is_a?(Daemon) ? node.url : node }
    Spillgate::Client.new(urls:, timeout: PATIENT, logger: Logger.new(@log), **options)
  end

  def logged(text) = @log.string.scan(text).size

  # Makes checks for a key, and returns how many are allowed.
  def allowed(client, key, checks) = checks.times.count { client.check("api", key).allowed? }

  def await_return(client, node)
    wait_until("the client returns") { allowed(client, "probe", 1) && logged("spillgate is back at #{node.url}\n") == 1 }
  end

  def assert_raises_with(error, text, &)
    assert_raises(error, &).tap { |raised| assert_includes raised.message, text }
  end

  # Runs a server that yields each connection with its first request's head, and then closes it. Returns its address.
  def serve(&)
    server = TCPServer.new("127.0.0.1", 0)
    threads = []
    threads << Thread.new { loop { threads << Thread.new(server.accept) { |socket| handle(socket, &) } } }
    @cleanups << -> { server.close }
    @cleanups << -> { threads.each { |thread| thread.kill.join } }
    "http://127.0.0.1:#{server.addr[1]}"
  end

  def serve_text(text) = serve { |socket| socket.write(text) }

  # Runs the block in a child process, and asserts that it returns true.
  def assert_in_child
    child = fork do
      succeeded = yield
    ensure
      exit!(succeeded == true)
    end
    assert_predicate Process.wait2(child).last, :success?
  end

  # Runs a script in a process of its own, and returns its output.
  def run_ruby(script) = IO.popen([RbConfig.ruby, "-W0", "-rspillgate", "-e", script], err: %i[child out], &:read)

  private

  def handle(socket)
    head = socket.gets("\r\n\r\n").to_s
    socket.read(head[/content-length: (\d+)/, 1].to_i)
    yield socket, head
  rescue SystemCallError
    nil # the client has hung up
  ensure
    socket.close
  end
end
