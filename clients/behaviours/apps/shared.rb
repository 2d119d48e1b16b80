# frozen_string_literal: true

# What the applications with the gem share. packages.py says what they do.
require "spillgate"

Spillgate.client = Spillgate::Client.new(
  timeout: ENV.fetch("SPILLGATE_TIMEOUT", "1000").to_f / 1000,
  unavailable: ENV.fetch("SPILLGATE_UNAVAILABLE", "allow").to_sym,
  tls: File.exist?("ca.pem") ? { ca_file: "ca.pem" } : nil
)

# A child process handles /fork first, and then its parent does.
Forking = Struct.new(:app) do
  def call(env)
    Process.wait(fork { app.call(env) && exit! }) if env["PATH_INFO"] == "/fork"
    app.call(env)
  end
end

HELLO = lambda do |env|
  case env["PATH_INFO"]
  when "/refused" then [429, { "ratelimit" => '"login";a=0' }, []]
  when "/login" then [401, {}, []]
  else [200, { "content-type" => "text/plain" }, ["Hello\n"]]
  end
end
