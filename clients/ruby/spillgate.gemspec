# frozen_string_literal: true

require_relative "lib/spillgate/version"

Gem::Specification.new do |spec|
  spec.name = "spillgate"
  spec.version = Spillgate::VERSION
  spec.summary = "A client, a Rack middleware and throttles of Rack::Attack for the rate limiter spillgate"
  spec.authors = ["The spillgate authors"]
  spec.homepage = "https://github.com/spillgate/spillgate"
  spec.licenses = ["MIT", "Apache-2.0"]
  spec.required_ruby_version = ">= 3.1"
  spec.metadata["rubygems_mfa_required"] = "true"

  spec.files = Dir.glob(["lib/**/*.rb", "sig/*.rbs", "README.md", "LICENSE-*"], base: __dir__)
end
