# frozen_string_literal: true

# A Rails application with two tests of its throttle. manual_test.rb runs it in a folder that has the manual's initializer.
ENV["RAILS_ENV"] = "test"
require "rails"
require "action_controller/railtie"
require "rack/attack"

class Shop < Rails::Application
  config.root = Dir.pwd
  config.eager_load = false
  config.secret_key_base = "not a secret"
  config.cache_store = :null_store
end
Shop.initialize!
Shop.routes.draw { post "login", to: ->(_env) { [200, {}, []] } }

Rack::Attack.throttle("logins", limit: 2, period: 3600, accuracy: :strict) { |request| Spillgate.address_key(request.ip) }

require "rails/test_help"

class LoginTest < ActionDispatch::IntegrationTest
  setup do
    Rack::Attack.reset!
    freeze_time
  end

  2.times do |number|
    test "the third login is denied in test #{number}" do
      assert_equal [200, 200, 429], Array.new(3) { post "/login" }
    end
  end
end
