# frozen_string_literal: true

# An application with the gem's middleware. packages.py says what it does.
require_relative "shared"

use Forking
use Spillgate::Middleware, "daily", ->(request) { request.path == "/stacked" ? "all" : Spillgate::SKIP }
use Spillgate::Middleware, "api", ->(request) { request.path == "/health" ? Spillgate::SKIP : request.params["key"] }
run HELLO
