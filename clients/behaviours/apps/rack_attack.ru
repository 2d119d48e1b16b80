# frozen_string_literal: true

# An application with Rack::Attack and without Rails. packages.py says what it does.
require "spillgate/rack_attack"
require_relative "shared"

# windows follow the clock, and none may end during a test
Rack::Attack.throttle("api", limit: 2, period: 36_500 * 86_400) { |request| request.params["key"] }

use Forking
use Rack::Attack
run HELLO
