# frozen_string_literal: true

require "net/http"
require "socket"
require "tmpdir"

# The program in the environment variable SPILLGATE, as a single node on a free port.
class Daemon
  LIMITS = <<~TOML
    [[limit]]
    name = "api"
    rate = "3/365d"
    plan = [{ name = "gold", rate = "30/365d" }]

    [[limit]]
    name = "paced"
    rate = "5/s"
    burst = 100
    algorithm = "leaky-bucket"
  TOML

  attr_reader :port, :folder

  def initialize
    # This keeps the port from other programs while the daemon does not run. It refuses connections.
    @reservation = Socket.new(:INET, :STREAM)
    @reservation.setsockopt(:SOCKET, :REUSEADDR, true)
    @reservation.bind(Addrinfo.tcp("127.0.0.1", 0))

    @port = @reservation.local_address.ip_port
    @folder = Dir.mktmpdir
  end

  def url = "http://127.0.0.1:#{port}"

  # `more` has further lines for the section [http].
  def start(token: nil, more: "")
    File.write("#{folder}/token", token, perm: 0o600) if token
    more = "token_file = 'token'\n#{more}" if token
    File.write("#{folder}/node.toml", "[http]\nlisten = '127.0.0.1:#{port}'\n#{more}\n#{LIMITS}")

    command = [ENV.fetch("SPILLGATE"), "serve", "--memory-only", "--config", "#{folder}/node.toml"]
    @pid = spawn({ "SPILLGATE_LOG" => "error" }, *command, unsetenv_others: true)
    Helper.wait_until("the daemon listens") { listens? }
    self
  end

  # The daemon waits for a silent seed.
  def start_without_share
    @seed = UDPSocket.new.tap { |socket| socket.bind("127.0.0.1", 0) }
    File.write("#{folder}/secret", IO.popen([ENV.fetch("SPILLGATE"), "secret"], &:read), perm: 0o600)

    start(more: "[cluster]\nlisten = '127.0.0.1:0'\nsecret_file = 'secret'\nseeds = ['127.0.0.1:#{@seed.addr[1]}']")
  end

  # A daemon listens a moment before it is ready.
  def await_readiness
    Helper.wait_until("the daemon is ready") { Net::HTTP.new("127.0.0.1", port, nil).get("/readyz").code == "200" }
    self
  end

  def kill
    return unless @pid

    Process.kill(:KILL, @pid)
    Process.wait(@pid)
    @pid = nil
  end

  def remove
    kill
    @reservation.close
    @seed&.close
    FileUtils.remove_entry(folder)
  end

  def hang
    Process.kill(:STOP, @pid)
    Process.wait(@pid, Process::WUNTRACED)
  end

  def resume = Process.kill(:CONT, @pid)

  def ask(method, path)
    response = Net::HTTP.start("127.0.0.1", port, nil) { |http| http.send_request(method, path) }
    response.value
    JSON.parse(response.body)
  end

  # How many tokens a key has used under the limit `api`.
  def used(key)
    client = Spillgate::Client.new(urls: url, timeout: Helper::PATIENT, unavailable: :error)
    3 - client.check("api", key, cost: 0).remaining
  end

  private

  def listens?
    TCPSocket.open("127.0.0.1", port) { true }
  rescue Errno::ECONNREFUSED
    false
  end
end
