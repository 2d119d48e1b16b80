# frozen_string_literal: true

require "digest/sha2"
require_relative "periods"

module Spillgate
  module RackAttack
    # The counts of one throttle.
    class Counter
      LARGEST_CAPACITY = 10**12
      LONGEST_PERIOD = 36_500 * 86_400
      ACCURACIES = %w[strict bounded gossip].freeze

      def initialize(throttle, accuracy)
        @throttle = throttle
        @periods = Periods.new

        @accuracy = (accuracy || :bounded).to_s
        raise ArgumentError, "accuracy must be :strict, :bounded or :gossip" unless ACCURACIES.include?(@accuracy)
      end

      # Returns a count that is above the limit if the request is denied.
      def count(key, limit, period)
        capacity = limit.clamp(0, LARGEST_CAPACITY).floor
        windows = computed_period? ? @periods.windows_for(period.to_i) : [:clock]

        decisions = windows.map { |window| Spillgate.client.count(definition(window, capacity, period), key) }
        used = decisions.map { |decision| decision.used || 1 }.max

        # `used` alone lacks the latest requests at other nodes
        decisions.all?(&:allowed?) && capacity.positive? ? [used, capacity].min : [used, capacity + 1].max
      end

      def reset(key, period)
        limit = @throttle.limit.respond_to?(:call) ? 1 : @throttle.limit # a reset works with any limit
        windows = computed_period? ? %i[clock expiring] : [:clock]

        windows.each { |window| Spillgate.client.reset(definition(window, limit, period), key) }
      rescue Unavailable
        nil # a lost reset is better than a failed login
      end

      private

      def computed_period? = @throttle.period.respond_to?(:call)

      def definition(window, limit, period)
        seconds = period.to_i.nonzero? || period.ceil
        suffix, algorithm = window == :clock ? [seconds, "fixed-window"] : %w[computed expiring-counter]

        {
          name: valid_name("#{Rack::Attack.cache.prefix}:#{@throttle.name}:#{suffix}"),
          rate: "#{limit.clamp(1, LARGEST_CAPACITY).floor}/#{[seconds, LONGEST_PERIOD].min}s",
          algorithm:,
          accuracy: @accuracy
        }
      end

      def valid_name(name)
        return name if name.match?(/\A[\w.:-]{1,128}\z/)

        "#{name.gsub(/[^\w.:-]/, "_")[0, 100]}:#{Digest::SHA256.hexdigest(name)[0, 16]}"
      end
    end
  end
end
