# frozen_string_literal: true

# A Rails application with Rack::Attack, for test_rack_attack.py.
require "rails"
require "action_controller/railtie"
require "rack/attack"
require "spillgate/rack_attack"
require_relative "shared"

class Shop < Rails::Application
  config.eager_load = false
  config.secret_key_base = "not a secret"
  config.cache_store = :memory_store
  config.logger = Logger.new($stderr, level: :warn)
end
Shop.initialize!

class Rack::Attack
  # windows follow the clock, and none may end during a test
  PERIOD = 36_500.days

  class Request
    def key_at(wanted) = (params["key"].b if path == wanted)
  end

  throttle("conditional", limit: 3, period: PERIOD) { |request| request.key_at("/conditional") }
  throttle("logins:by/email", limit: 3, period: PERIOD, accuracy: :strict) { |request| request.key_at("/login") }
  throttle("flood", limit: 20, period: PERIOD, accuracy: :strict) { |request| request.key_at("/flood") }
  throttle("zero", limit: 0, period: PERIOD) { |request| request.key_at("/zero") }
  throttle("brief", limit: 1, period: 1) { |request| request.key_at("/brief") }

  until_the_end = ->(_) { PERIOD.to_i - Time.now.to_i }
  throttle("countdown", limit: 3, period: until_the_end) { |request| request.key_at("/countdown") }

  by_plan = ->(request) { request.get_header("HTTP_X_PLAN") ? 4 : 2 }
  throttle("named", limit: by_plan, period: ->(_) { PERIOD }) { |request| request.key_at("/named") }

  blocklist("probes") do |request|
    key = request.key_at("/probe")
    key && Allow2Ban.filter(key, maxretry: 2, findtime: PERIOD, bantime: PERIOD) { true }
  end

  self.throttled_response_retry_after_header = true
  usual = throttled_responder
  self.throttled_responder = lambda do |request|
    next usual.call(request) unless request.env["rack.attack.matched"] == "named"

    [418, {}, [request.env["rack.attack.match_data"].except(:epoch_time).to_json, request.env.fetch("notified")]]
  end
end

ActiveSupport::Notifications.subscribe("throttle.rack_attack") { |name, *, payload| payload[:request].env["notified"] = name }

class PagesController < ActionController::Base
  def show
    data = request.env["rack.attack.throttle_data"]&.values&.first
    response.set_header("X-RateLimit-Remaining", (data[:limit] - data[:count]).to_s) if data
    render plain: "Hello"
  end

  def login
    return head :unauthorized unless request.headers["X-Password"]

    Rack::Attack.cache.reset_count("logins:by/email:#{params[:key]}", Rack::Attack::PERIOD)
    show
  end

  def forgive
    Rack::Attack.cache.reset_count("named:#{params[:key]}", Rack::Attack::PERIOD)
    Rack::Attack::Allow2Ban.reset(params[:key], findtime: Rack::Attack::PERIOD)
    show
  end

  skip_parameter_encoding :show
end

Shop.routes.draw do
  get "login", to: "pages#login"
  get "forgive", to: "pages#forgive"
  get "(:page)", to: "pages#show"
end

run Shop
